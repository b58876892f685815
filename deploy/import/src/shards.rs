//! What a run asks of the shards of its source.

use crate::client::{Client, SOURCE, history_lost};
use crate::endpoint::url_of;
use crate::options::Source;
use crate::server::Info;
use crate::target::destination::{Import, is_unknown_command, libraries};
use bytes::Bytes;
use flotilla_client::blocking::{Connection, Error, Result};
use flotilla_client::resp;
use flotilla_protocol::resp::Reply;
use std::collections::BTreeSet;
use std::ops::Range;

/// The numbered databases that Flotilla can have.
const DATABASES: Range<u32> = 0..16;

impl Import<'_> {
    /// Gives each worker new clients for the shards of `layout`.
    pub(crate) fn reconnect_source(&mut self) {
        let endpoints = self.layout.shards.iter().map(|shard| &shard.endpoint);
        let (timeout, name) = (self.options.timeout, &self.state.client_name);
        for worker in &mut self.workers {
            worker.sources.clear();
            for endpoint in endpoints.clone() {
                let mut client = Client::new(SOURCE, vec![endpoint.clone()], timeout, name);
                client.namespace = endpoint.namespace().map(str::to_owned);
                worker.sources.push(client);
            }
        }
        if self.layout.is_cluster() {
            self.state.report.masters = endpoints.map(ToString::to_string).collect();
        }
    }

    /// Fails if the source cannot be read as the options say, and warns of what is left out.
    pub(crate) fn check_mode(&mut self) -> Result<()> {
        let Source::Server(source) = &self.options.source else { return Ok(()) };
        let probe =
            self.at_source((0, 0), |source| source.ask(&[b"PEXPIRETIME", b"flotilla-import"]));
        let is_old = is_unknown_command(&probe?);
        self.workers.iter_mut().for_each(|worker| worker.uses_ttl = is_old);
        if self.options.follow && (is_old || self.layout.is_flotilla) {
            let what = if is_old { "older than Redis 7.0" } else { "Flotilla" };
            return Err(Error::Failed(format!(
                "the source {source} is {what}, so it can only be copied once, without --follow"
            )));
        }
        if self.layout.is_flotilla && self.options.databases.is_empty() {
            self.note("this reads the numbered databases; --from URL/NAME reads a named namespace");
        }
        if !self.layout.left_out.is_empty() {
            self.note(
                "warning: --merge reads one master of a Redis Cluster; --all-masters reads all",
            );
        }
        Ok(())
    }

    /// Whether the source is read with SCAN and DUMP.
    pub(crate) fn scans(&self) -> bool {
        self.options.scan || self.layout.is_flotilla
    }

    pub(crate) fn shards(&self) -> Range<usize> {
        0..self.layout.shards.len()
    }

    /// Fails unless every shard is current, and is still the one that this run began with.
    pub(crate) fn check_source(&mut self) -> Result<Vec<Info>> {
        // The replication ID guards an import that follows, and Flotilla survives a restart.
        let may_restart = self.options.follow || self.layout.is_flotilla;
        let mut infos = Vec::new();
        for (shard, client) in self.layout.shards.iter().zip(&mut self.workers[0].sources) {
            let info = client.retry("0", |source| self.layout.check(source))?;
            if !may_restart && info.field("run_id") != shard.run_id {
                return Err(history_lost(&format!("the source {}", shard.endpoint)));
            }
            infos.push(info);
        }
        Ok(infos)
    }

    pub(crate) fn write_marks(&mut self) -> Result<BTreeSet<String>> {
        Ok(self.check_source()?.iter().flat_map(Info::write_marks).collect())
    }

    /// Records what a later run needs to tell whether the source was written to after now.
    pub(crate) fn mark_source(&mut self) -> Result<()> {
        self.state.write_marks = self.write_marks()?;
        self.state.urls = self.layout.shards.iter().map(|shard| url_of(&shard.endpoint)).collect();
        Ok(())
    }

    pub(crate) fn is_source_unchanged(&mut self, marks: &BTreeSet<String>) -> Result<bool> {
        let is_unchanged = |info: &Info| info.write_marks().iter().any(|mark| marks.contains(mark));
        Ok(self.check_source()?.iter().all(is_unchanged))
    }

    /// Reads from a database of a shard.
    pub(crate) fn at_source<T>(
        &mut self,
        (shard, db): (usize, u32),
        work: impl FnMut(&mut Connection) -> Result<T>,
    ) -> Result<T> {
        self.workers[0].sources[shard].retry(&db.to_string(), work)
    }

    /// The imported databases in which the source has keys now.
    pub(crate) fn source_databases(&mut self) -> Result<Vec<u32>> {
        let (mut all, options) = (BTreeSet::new(), self.options);
        let number = |line: &str| line.strip_prefix("db")?.split(':').next()?.parse::<u32>().ok();
        for shard in self.shards() {
            let info = self.at_source((shard, 0), |source| source.call(&[b"INFO", b"keyspace"]))?;
            let info = String::from_utf8_lossy(&resp::text(&info)).into_owned();
            if info.contains("# Keyspace") && !self.layout.is_flotilla {
                all.extend(info.lines().filter_map(number).filter(|db| options.includes(*db)));
                continue;
            }
            // Flotilla's counts in INFO may lag, and a proxy may have none.
            for db in DATABASES.filter(|db| options.includes(*db)) {
                match self.at_source((shard, db), |source| source.call(&[b"DBSIZE"])) {
                    Err(Error::SelectRefused(why)) if why.contains("out of range") => {}
                    keys => all.extend((keys? != Reply::Int(0)).then_some(db)),
                }
            }
        }
        Ok(all.into_iter().collect())
    }

    /// The code of the function libraries of all shards.
    pub(crate) fn source_libraries(&mut self) -> Result<Vec<Bytes>> {
        let mut all = BTreeSet::new();
        for shard in self.shards() {
            all.extend(self.at_source((shard, 0), libraries)?);
        }
        Ok(all.into_iter().collect())
    }

    /// The libraries that a database must get: its own in Flotilla, or the `shared` ones of Redis.
    pub(crate) fn libraries_for(&mut self, db: u32, shared: &[Bytes]) -> Result<Vec<Bytes>> {
        if self.layout.is_flotilla {
            self.at_source((0, db), libraries)
        } else {
            Ok(shared.to_vec())
        }
    }
}
