//! Prepares the target's namespaces, and keeps the state of one run.

use crate::client::{Client, Connection, RETRY_PAUSE, Worker};
use crate::error::{Error, Result, shown};
use crate::options::{Event, Existing, Observer, Options, Source};
use crate::state::{Dir, State};
use bytes::Bytes;
use flotilla_client::resp;
use flotilla_eval::dump_libraries;
use flotilla_protocol::resp::Reply;
use std::time::{Duration, Instant};

/// How long a resumed import waits for the connections of the previous run to close.
const PREVIOUS_RUN_WAIT: Duration = Duration::from_secs(30);
/// Progress is saved at most this often.
const SAVE_INTERVAL: Duration = Duration::from_millis(500);

/// One run of an import.
pub(crate) struct Import<'a> {
    pub(crate) options: &'a Options,
    pub(crate) observer: Observer<'a>,
    pub(crate) dir: Dir,
    pub(crate) state: State,
    /// At least one.
    pub(crate) workers: Vec<Worker>,
    saved_at: Instant,
}

impl<'a> Import<'a> {
    /// Connects to both sides. Its connections are named `state.client_name`.
    pub(crate) fn connect(
        options: &'a Options,
        observer: Observer<'a>,
        state: State,
    ) -> Result<Import<'a>> {
        let sources = match &options.source {
            Source::Server(endpoint) => vec![endpoint.clone()],
            Source::File(_) => Vec::new(),
        };
        let client = |role, endpoints: &[_]| {
            Client::new(role, endpoints.to_vec(), options.timeout, &state.client_name)
        };
        let worker = |number| Worker {
            target: client("target", &options.targets).starting_at(number),
            source: client("source", &sources),
            dir: options.dir.clone(),
        };
        let mut workers: Vec<Worker> = (0..options.connections.max(1)).map(worker).collect();
        workers[0].source.reach()?;
        workers[0].target.reach()?;
        workers[0].target.retry("0", |target| {
            let info = target.ask(&[b"INFO", b"server"])?;
            match resp::info_field(&info, "redis_mode").as_deref() {
                Some("cluster") => Err(Error::Usage(format!(
                    "{} is a cluster port: use the node's plain port",
                    target.peer
                ))),
                _ => Ok(()),
            }
        })?;
        let dir = Dir(options.dir.clone());
        Ok(Import { options, observer, dir, state, workers, saved_at: Instant::now() })
    }

    pub(crate) fn note(&self, text: &str) {
        (self.observer)(Event::Note(text));
    }

    pub(crate) fn save(&mut self) -> Result<()> {
        self.saved_at = Instant::now();
        self.dir.save(&self.state)
    }

    pub(crate) fn is_save_due(&self) -> bool {
        self.saved_at.elapsed() >= SAVE_INTERVAL
    }

    /// Sets the replication ID that new connections to the source must find.
    pub(crate) fn expect_history(&mut self, id: Option<&String>) {
        self.workers.iter_mut().for_each(|worker| worker.source.history = id.cloned());
    }

    pub(crate) fn namespace(&self, db: u32) -> String {
        self.options.namespace(db).unwrap_or_else(|| db.to_string())
    }

    /// Does idempotent work in the namespace of a source database.
    pub(crate) fn at_target<T>(
        &mut self,
        db: u32,
        work: impl FnMut(&mut Connection) -> Result<T>,
    ) -> Result<T> {
        let namespace = self.namespace(db);
        self.workers[0].target.retry(&namespace, work)
    }

    /// Reads from a database of the source, which must be a server.
    pub(crate) fn at_source<T>(
        &mut self,
        db: u32,
        work: impl FnMut(&mut Connection) -> Result<T>,
    ) -> Result<T> {
        self.workers[0].source.retry(&db.to_string(), work)
    }

    /// The imported databases in which the source has keys now.
    pub(crate) fn source_databases(&mut self) -> Result<Vec<u32>> {
        let info = resp::text(&self.at_source(0, |source| source.call(&[b"INFO", b"keyspace"]))?);
        let number = |line: &str| line.strip_prefix("db")?.split(':').next()?.parse().ok();
        let info = String::from_utf8_lossy(&info);
        Ok(info.lines().filter_map(number).filter(|db| self.options.includes(*db)).collect())
    }

    /// The code of the source's function libraries.
    pub(crate) fn source_libraries(&mut self) -> Result<Vec<Bytes>> {
        self.at_source(0, libraries)
    }

    /// A node still executes what a killed importer had sent. Such a write must not land after a
    /// newer one of this run, so this waits until the nodes have closed those connections.
    pub(crate) fn wait_for_previous_run(&self, client_name: &str) {
        let (started, listed) = (Instant::now(), format!(" name={client_name} "));
        for endpoint in &self.options.targets {
            let Ok(mut node) = Connection::open("target", endpoint) else { continue };
            while started.elapsed() < PREVIOUS_RUN_WAIT
                && node.call(&[b"CLIENT", b"LIST"]).is_ok_and(|clients| {
                    String::from_utf8_lossy(&resp::text(&clients)).contains(&listed)
                })
            {
                std::thread::sleep(RETRY_PAUSE);
            }
        }
    }

    pub(crate) fn count_keys(&mut self, db: u32) -> Result<i64> {
        let counted = self.at_target(db, |target| match target.call(&[b"DBSIZE"])? {
            Reply::Int(keys) => Ok(keys),
            _ => Err(target.unexpected("DBSIZE")),
        });
        counted.map_err(|error| match error {
            Error::SelectRefused(why) => Error::SelectRefused(format!(
                "{why}; create the namespace with `flotilla namespace create`, or choose \
                 databases with --db"
            )),
            other => other,
        })
    }

    /// Checks that a database may be imported into its namespace. Changes nothing.
    pub(crate) fn check_namespace(&mut self, db: u32) -> Result<()> {
        if self.state.adopted.contains(&db) {
            return Ok(());
        }
        let (keys, namespace) = (self.count_keys(db)?, shown(self.namespace(db).as_bytes()));
        if keys > 0 && self.options.existing == Existing::Refuse {
            return Err(Error::Failed(format!(
                "database {namespace} of the target is not empty: add --flush to delete its \
                 {keys} keys, or --merge to keep them"
            )));
        }
        Ok(())
    }

    /// Fails if the namespace cannot take the consumer groups of the stream `key`.
    pub(crate) fn check_groups(&mut self, db: u32, key: &[u8]) -> Result<()> {
        self.at_target(db, |target| {
            // No entry has this ID, so the command changes nothing.
            match target.ask(&[b"XACK", key, b"flotilla-import", b"0-0"])? {
                Reply::Error(line) if !line.starts_with(b"WRONGTYPE") => {
                    Err(target.refusal(&format!("key \"{}\"", shown(key)), &line))
                }
                _ => Ok(()),
            }
        })
    }

    pub(crate) fn flush(&mut self, db: u32) -> Result<()> {
        self.at_target(db, |target| target.call(&[b"FLUSHDB"]).map(drop))
    }

    /// Starts to write a checked database: flushes its namespace if asked to, and records that its
    /// keys are the import's own from now on.
    pub(crate) fn adopt(&mut self, db: u32) -> Result<()> {
        if self.state.adopted.contains(&db) {
            return Ok(());
        }
        if self.options.existing == Existing::Flush {
            self.flush(db)?;
        }
        self.state.adopted.insert(db);
        self.save()
    }

    /// The databases that get the function libraries. Redis shares them between all databases, but
    /// each namespace has its own.
    pub(crate) fn function_databases(&self, with_keys: impl IntoIterator<Item = u32>) -> Vec<u32> {
        let mut all: Vec<u32> = self.options.databases.keys().copied().collect();
        if all.is_empty() {
            all.extend(with_keys.into_iter().chain([0]));
            all.sort_unstable();
            all.dedup();
        }
        all
    }

    pub(crate) fn restore_libraries(&mut self, db: u32, codes: &[Bytes]) -> Result<()> {
        if codes.is_empty() {
            return Ok(());
        }
        let payload = dump_libraries(codes);
        self.at_target(db, |target| {
            let reply = target.ask(&[b"FUNCTION", b"RESTORE", &payload, b"REPLACE"])?;
            target.check(reply, || "the function libraries".to_owned()).map(drop)
        })
    }
}

/// The code of a server's function libraries.
pub(crate) fn libraries(server: &mut Connection) -> Result<Vec<Bytes>> {
    let payload = resp::text(&server.call(&[b"FUNCTION", b"DUMP"])?);
    flotilla_eval::read_libraries(&payload).map_err(|_| server.unexpected("FUNCTION DUMP"))
}
