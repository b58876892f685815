//! Prepares the target's namespaces, and keeps the state of one run.

pub(crate) mod home;

use crate::client::{Client, RETRY_PAUSE, TARGET, Worker};
use crate::endpoint::url_of;
use crate::options::{Event, Existing, Observer, Options, Source};
use crate::progress::state::{Dir, State};
use crate::server::Info;
use crate::source::layout::Layout;
use bytes::Bytes;
use flotilla_client::blocking::{Connection, Endpoint, Error, Result, shown};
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
    pub(crate) layout: Layout,
    /// The target's nodes that are in use; at least one.
    pub(crate) nodes: Vec<Endpoint>,
    /// At least one.
    pub(crate) workers: Vec<Worker>,
    saved_at: Instant,
}

/// Whether the source is a Flotilla from which a namespace of this name is read. The target's
/// namespace may then be the same one, or be synced with it.
fn may_be_source(options: &Options, layout: &Layout, namespace: &str) -> bool {
    let Source::Server(source) = &options.source else { return false };
    layout.is_flotilla
        && match source.namespace().filter(|name| *name != "default") {
            Some(name) => name == namespace,
            None => namespace.parse().is_ok_and(|db| options.includes(db)),
        }
}

/// Checks each target that answers. Fails at once if none does, since a wrong address is more
/// likely than an outage. Returns the id of the first one's cluster.
fn check_targets(options: &Options, layout: &Layout) -> Result<Option<String>> {
    let overlaps = options.databases.is_empty()
        || options.existing == Existing::Flush
        || options.databases.values().any(|name| may_be_source(options, layout, name));
    let is_source = |info: &Info| {
        layout.shards.iter().flat_map(|shard| &shard.run_id).any(|id| info.is("run_id", id))
    };
    let mut outcome = Err(Error::Usage("there is no target".to_owned()));
    let mut answered: Vec<(&Endpoint, Info)> = Vec::new();
    for endpoint in &options.targets {
        match Connection::open(TARGET, endpoint).and_then(|mut node| Info::of_target(&mut node)) {
            Ok(info) if overlaps && is_source(&info) => {
                let why = "is the source: check the host and the port in --to";
                return Err(Error::Usage(format!("the target {endpoint} {why}")));
            }
            Ok(info) => {
                let is_foreign = |it: &Info| it.is_unrelated_to(&info) && !it.is_linked_to(&info);
                if let Some((other, _)) = answered.iter().find(|it| is_foreign(&it.1)) {
                    return Err(Error::Usage(format!(
                        "the targets {other} and {endpoint} are not nodes of one cluster or of \
                         linked ones: check --to"
                    )));
                }
                answered.push((endpoint, info));
                outcome = Ok(());
            }
            Err(error @ Error::Unavailable(_)) => outcome = outcome.or(Err(error)),
            Err(error) => return Err(error),
        }
    }
    outcome.map(|()| answered.first().and_then(|it| it.1.field("cluster_id")))
}

fn new_state(options: &Options, layout: &Layout, checksum: Option<u64>) -> State {
    let source = match &options.source {
        Source::File(_) => format!("a file with the checksum {:016x}", checksum.unwrap_or(0)),
        Source::Server(seed) if layout.shards.len() > 1 => format!("the Redis Cluster of {seed}"),
        Source::Server(server) => match server.namespace() {
            Some(name) => format!("{server}/{name}"),
            None => server.to_string(),
        },
    };
    let targets = options.targets.iter().map(ToString::to_string).collect();
    let merge = options.existing == Existing::Merge;
    let mut state = State::new(source, targets, options.databases.clone(), merge);
    state.client_name =
        format!("flotilla-import-{}-{}", std::process::id(), flotilla_base::clock::wall_ms());
    state.target_urls = options.targets.iter().map(url_of).collect();
    (state.nodes, state.slots) = (layout.nodes.clone(), layout.slots());
    state.report.excluded.clone_from(&options.exclude);
    state.report.masters_left_out.clone_from(&layout.left_out);
    state
}

impl<'a> Import<'a> {
    /// Checks whom both sides reach. `checksum` identifies a source that is a file.
    pub(crate) fn connect(
        options: &'a Options,
        observer: Observer<'a>,
        checksum: Option<u64>,
    ) -> Result<Import<'a>> {
        let layout = match &options.source {
            Source::Server(seed) => Layout::discover(seed, options)?,
            Source::File(_) => Layout::default(),
        };
        let cluster = check_targets(options, &layout)?;
        let state = new_state(options, &layout, checksum);
        let nodes = options.targets.clone();
        let worker = |_| {
            let target = Client::new(TARGET, nodes.clone(), options.timeout, &state.client_name);
            Worker { target, sources: Vec::new(), uses_ttl: false, dir: options.dir.clone() }
        };
        let workers = (0..options.connections.max(1)).map(worker).collect();
        let (dir, saved_at) = (Dir(options.dir.clone()), Instant::now());
        let mut import = Import { options, observer, dir, state, layout, nodes, workers, saved_at };
        home::choose(&mut import, cluster);
        import.reconnect_source();
        import.check_mode().map(|()| import)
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

    /// A node still executes what a killed importer had sent. Such a write must not land after a
    /// newer one of this run, so this waits until the nodes have closed those connections.
    pub(crate) fn wait_for_previous_run(&self, client_name: &str) {
        let (started, listed) = (Instant::now(), format!(" name={client_name} "));
        for endpoint in &self.nodes {
            let Ok(mut node) = Connection::open(TARGET, endpoint) else { continue };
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

    /// Finds what would stop the import before the source is made to send its data.
    pub(crate) fn check_namespaces(&mut self) -> Result<()> {
        let mut all = self.state.adopted.clone();
        // All keys of a database may be excluded, and it then needs no namespace.
        if self.options.exclude.is_empty() {
            all.extend(self.source_databases()?);
        }
        all.into_iter().try_for_each(|db| self.check_namespace(db))
    }

    fn check_writable(&mut self, db: u32) -> Result<()> {
        let key = self.state.client_name.clone();
        // A write that changes nothing.
        self.at_target(db, |target| match target.ask(&[b"LTRIM", key.as_bytes(), b"0", b"-1"])? {
            Reply::Error(line) if line.starts_with(b"READONLY") => {
                Err(Error::Moved(format!("{} is read-only: {}", target.peer, shown(&line))))
            }
            _ => Ok(()),
        })
    }

    /// Checks that a database may be imported into its namespace. Changes nothing.
    pub(crate) fn check_namespace(&mut self, db: u32) -> Result<()> {
        let keys = if self.state.adopted.contains(&db) { 0 } else { self.count_keys(db)? };
        let namespace = shown(self.namespace(db).as_bytes());
        self.check_writable(db)?;
        if keys > 0 && may_be_source(self.options, &self.layout, &self.namespace(db)) {
            return Err(Error::Failed(format!(
                "database {namespace} of the target is not empty, and may be the source's own or be \
                 synced with it: if it is neither, empty it with FLUSHDB; otherwise import into \
                 another namespace"
            )));
        }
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
        home::check_database(self, db)?;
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
    let reply = server.ask(&[b"FUNCTION", b"DUMP"])?;
    if is_unknown_command(&reply) {
        return Ok(Vec::new());
    }
    let payload = resp::text(&server.check(reply, || "FUNCTION DUMP".to_owned())?);
    flotilla_eval::read_libraries(&payload).map_err(|_| server.unexpected("FUNCTION DUMP"))
}

pub(crate) fn is_unknown_command(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(line) if line.starts_with(b"ERR unknown command"))
}
