//! The phases of an import, from wherever the stored state says that it stands.

use crate::client::{Connection, RETRY_PAUSE};
use crate::compare;
use crate::endpoint::Endpoint;
use crate::error::{Error, Result};
use crate::follow::Follower;
use crate::journal::Journal;
use crate::load;
use crate::options::{Event, Existing, Observer, Options, Source};
use crate::rdb::{Position, Rdb};
use crate::replica::{self, Receiver, Start};
use crate::state::{Dir, Phase, Report, State, StreamPosition};
use crate::target::Import;
use crate::value::DiskFile;
use flotilla_protocol::resp::Reply;
use std::fs::File;
use std::path::Path;
use std::sync::atomic::Ordering;

/// How often one run starts again from a new snapshot.
const RESYNCS_MAX: usize = 3;

/// Runs or resumes an import. Differences are in the report, and are no error.
pub fn run(options: &Options, observer: Observer<'_>) -> Result<Report> {
    let (file, source) = match &options.source {
        Source::Server(endpoint) => (None, endpoint.to_string()),
        Source::File(path) => {
            let rdb = Rdb::open(path)?;
            let name = format!("a file with the checksum {:016x}", rdb.checksum);
            (Some(rdb), name)
        }
    };
    let targets = options.targets.iter().map(Endpoint::to_string).collect();
    let merge = options.existing == Existing::Merge;
    let mut state = State::new(source, targets, options.databases.clone(), merge);
    state.client_name =
        format!("flotilla-import-{}-{}", std::process::id(), flotilla_base::clock::wall_ms());
    let mut import = Import::connect(options, observer, state)?;
    if options.dry_run || !options.copy {
        let existed = options.dir.exists();
        let outcome = import.dir.create().and_then(|()| inspect(&mut import, file));
        if !existed {
            // It is empty unless an import has started there meanwhile.
            let _ = std::fs::remove_dir(&options.dir);
        }
        return outcome.map(|()| import.state.report);
    }
    let _lock = import.dir.lock()?;
    import.dir.withdraw_cutover()?;
    if let Some(previous) = resume(&mut import)? {
        import.wait_for_previous_run(&previous);
    }
    if import.state.phase == Phase::Finished {
        return Ok(import.state.report);
    }
    import.state.report.changed = true;
    if !import.state.adopted.is_empty() {
        // The next run must know the name of this run's connections.
        import.save()?;
    }
    match (&options.source, file) {
        (Source::Server(source), _) if options.follow => follow(&mut import, source)?,
        (Source::Server(source), _) => {
            if import.state.phase == Phase::Starting {
                take_snapshot(&mut import, source)?;
            } else if import.state.stream.is_some() {
                return Err(mismatch(&import, "with --follow"));
            }
            let snapshot = Rdb::open(&import.dir.snapshot())?;
            copy_and_compare(&mut import, &snapshot)?;
        }
        (Source::File(_), file) => {
            file.map_or(Ok(()), |rdb| copy_and_compare(&mut import, &rdb))?
        }
    }
    import.state.phase = Phase::Finished;
    import.save()?;
    import.dir.remove_data()?;
    Ok(import.state.report)
}

fn mismatch(import: &Import<'_>, how: &str) -> Error {
    Error::Usage(format!(
        "{} holds an unfinished import that was started {how}: repeat its command, discard it with \
         --restart, or choose another --dir",
        import.dir.0.display()
    ))
}

/// Takes over the stored progress if it belongs to this import. Returns the name of the
/// connections of a run that was interrupted.
fn resume(import: &mut Import<'_>) -> Result<Option<String>> {
    let stored = match import.dir.read() {
        Err(_) if import.options.restart => None,
        stored => stored?,
    };
    let Some(mut stored) = stored else { return Ok(None) };
    let (is_same, is_finished) =
        (stored.is_same_import(&import.state), stored.phase == Phase::Finished);
    let interrupted = (!is_finished).then(|| stored.client_name.clone());
    if import.options.restart || stored.adopted.is_empty() && !is_finished {
        return Ok(interrupted);
    }
    if is_finished {
        // A repeat must not overwrite what clients have written since, but an emptied target has
        // nothing to lose.
        let mut is_emptied = !stored.adopted.is_empty();
        for db in stored.adopted.iter().filter(|_| is_same) {
            is_emptied &= import.count_keys(*db)? == 0;
        }
        if !is_same || is_emptied {
            return Ok(None);
        }
        import.note("this import has already finished; --restart would run it again");
    } else if !is_same {
        let how = format!("from {} with another source, target or --db", stored.source);
        return Err(mismatch(import, &how));
    } else if stored.merge != import.state.merge {
        return Err(mismatch(
            import,
            if stored.merge { "with --merge" } else { "without --merge" },
        ));
    } else {
        import.note("resuming the import");
    }
    stored.client_name.clone_from(&import.state.client_name);
    stored.targets.clone_from(&import.state.targets);
    let Report { databases, libraries, comparison, .. } = std::mem::take(&mut stored.report);
    stored.report = Report { databases, libraries, comparison, ..Report::default() };
    import.state = stored;
    Ok(interrupted)
}

/// A dry run, or a comparison alone. Neither writes to the target or stores progress.
fn inspect(import: &mut Import<'_>, file: Option<Rdb>) -> Result<()> {
    let options = import.options;
    if options.copy {
        resume(import)?;
        import.state.report.changed = import.state.phase != Phase::Finished;
        if import.state.phase != Phase::Starting {
            return Ok(());
        }
    }
    let rdb = match (&options.source, file) {
        (_, Some(rdb)) => rdb,
        (Source::Server(source), None) if options.copy => {
            check_source(import)?;
            let mut file = DiskFile::temporary(&options.dir)?;
            download(import, source, &mut file.0)?;
            Rdb::of_file(format!("the snapshot of {source}"), file)?
        }
        (_, None) => {
            check_source(import)?;
            import.state.report.comparison = Some(compare::with_server(import, |_| Ok(()))?);
            return Ok(());
        }
    };
    let summary = load::check(import, &rdb)?;
    if !options.copy {
        import.state.report.comparison = Some(compare::with_rdb(import, &rdb, &summary)?);
    }
    Ok(())
}

/// Finds what would stop the import before the source is made to write a snapshot.
fn check_source(import: &mut Import<'_>) -> Result<()> {
    let options = import.options;
    if options.follow || !options.copy {
        import.at_source(0, |source| {
            match source.ask(&[b"PEXPIRETIME", b"flotilla-import"])? {
                Reply::Error(line) if line.starts_with(b"ERR unknown command") => {
                    let why =
                        "is older than Redis 7.0, so it can only be copied once, without --follow";
                    Err(Error::Failed(format!("{} {why}", source.peer)))
                }
                _ => Ok(()),
            }
        })?;
    }
    if options.copy {
        import.source_databases()?.into_iter().try_for_each(|db| import.check_namespace(db))?;
    }
    Ok(())
}

/// Writes a new snapshot to `out`. Returns the connection, on which the stream follows.
fn download(
    import: &Import<'_>,
    source: &Endpoint,
    out: &mut File,
) -> Result<(Connection, StreamPosition)> {
    let progress = |done, total| {
        let (phase, unit) = ("receiving the snapshot", "bytes");
        (import.observer)(Event::Progress { phase, unit, done, total, detail: "" });
    };
    progress(0, None);
    let snapshot_only = import.options.dry_run || !import.options.follow;
    let (mut connection, start) = replica::handshake(source, None, snapshot_only)?;
    let Start::Full { id, offset } = start else { return Err(connection.unexpected("PSYNC")) };
    replica::download(&mut connection, out, progress)?;
    Ok((connection, StreamPosition { id, offset, db: 0 }))
}

fn take_snapshot(import: &mut Import<'_>, source: &Endpoint) -> Result<Connection> {
    check_source(import)?;
    // The stored state must not describe the old data while it is being replaced.
    import.state.stream = None;
    import.save()?;
    import.dir.remove_data()?;
    let path = import.dir.snapshot();
    let mut file = File::create(&path).map_err(Error::file(&path))?;
    let (connection, stream) = download(import, source, &mut file)?;
    file.sync_all().map_err(Error::file(&path))?;
    import.state.stream = import.options.follow.then_some(stream);
    import.state.phase = Phase::Copying(Position::START);
    import.save()?;
    Ok(connection)
}

fn copy_and_compare(import: &mut Import<'_>, rdb: &Rdb) -> Result<()> {
    let summary = load::check(import, rdb)?;
    match import.state.phase {
        Phase::Starting => load::copy(import, (rdb, &summary), Position::START, |_, _| Ok(()))?,
        Phase::Copying(from) => load::copy(import, (rdb, &summary), from, |_, _| Ok(()))?,
        Phase::Copied | Phase::Finished => {}
    }
    if import.options.compare {
        import.state.report.comparison = Some(compare::with_rdb(import, rdb, &summary)?);
    }
    Ok(())
}

/// Copies and follows until the cut-over, from a new snapshot whenever the stream has a gap.
fn follow(import: &mut Import<'_>, source: &Endpoint) -> Result<()> {
    let mut resyncs = 0;
    loop {
        let connection = match import.state.phase {
            Phase::Starting => Some(take_snapshot(import, source)?),
            _ => None,
        };
        let stream = import.state.stream.clone();
        let stream = stream.ok_or_else(|| mismatch(import, "without --follow"))?;
        let journal = Journal::open(&import.dir.journal(), stream.offset)?;
        let receiver = Receiver::new(journal, stream.id.clone());
        let connection = connection.map_or_else(|| receiver.resume(source), Ok);
        let outcome = connection.and_then(|connection| {
            let (timeout, receiver) = (import.options.timeout, &receiver);
            std::thread::scope(|scope| {
                scope.spawn(move || receiver.run(connection, source, timeout));
                let _stop = StopOnDrop(receiver);
                copy_and_follow(import, receiver, stream)
            })
        });
        match outcome {
            Err(Error::Failed(why)) if receiver.has_gap.load(Ordering::Relaxed) => {
                resyncs += 1;
                start_again(import, &why, resyncs)?;
            }
            outcome => return outcome,
        }
    }
}

/// Stops the receiver even after a panic, so that the process can exit.
struct StopOnDrop<'r>(&'r Receiver);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.stop.store(true, Ordering::Relaxed);
    }
}

fn copy_and_follow(
    import: &mut Import<'_>,
    receiver: &Receiver,
    mut stream: StreamPosition,
) -> Result<()> {
    let Phase::Copying(from) = import.state.phase else {
        return Follower::new(receiver, stream).run(import);
    };
    let rdb = Rdb::open(&import.dir.snapshot())?;
    let summary = load::check(import, &rdb)?;
    stream.db = summary.extras.stream_db;
    import.state.stream = Some(stream.clone());
    let mut follower = Follower::new(receiver, stream);
    load::copy(import, (&rdb, &summary), from, |db, records| {
        follower.copied(db, records);
        receiver.journal.check()
    })?;
    drop(rdb);
    import.dir.remove_snapshot()?;
    follower.run(import)
}

/// After a gap, only emptying the target removes the keys that the source has deleted meanwhile.
/// Clients may be using the target by now, so that needs the operator's consent.
fn start_again(import: &mut Import<'_>, why: &str, resyncs: usize) -> Result<()> {
    let refused = |advice: &str| Err(Error::Failed(format!("{why}; {advice}")));
    match import.options.existing {
        Existing::Flush if resyncs > RESYNCS_MAX => return refused("giving up"),
        Existing::Flush => {}
        Existing::Refuse => return refused("add --flush to empty the target and copy it again"),
        Existing::Merge => {
            return refused("--restart copies it again, but keeps keys that it has deleted since");
        }
    }
    import.note(&format!("{why}; emptying the target and copying it again"));
    // The phase is saved only afterwards, so an interrupted flush is repeated.
    import.state.adopted.clone().into_iter().try_for_each(|db| import.flush(db))?;
    import.state.phase = Phase::Starting;
    import.expect_history(None);
    Ok(())
}

/// Asks the import that follows in `dir` to cut over, and waits for its result.
pub fn cut_over(dir: &Path, dry_run: bool) -> Result<Report> {
    let dir = Dir(dir.to_owned());
    let failed = |why: &str| Error::Failed(format!("{}: {why}", dir.0.display()));
    let read = || dir.read()?.ok_or_else(|| failed("no import has been started there"));
    let state = read()?;
    match (dir.try_lock()?.is_none(), state.phase) {
        (false, Phase::Finished) => return Ok(Report { changed: false, ..state.report }),
        (false, _) => return Err(failed("the importer is not running: repeat its command first")),
        (true, Phase::Starting) => return Err(failed("the import has no snapshot yet")),
        (true, _) if state.stream.is_none() => return Err(failed("the import does not follow")),
        (true, _) if dry_run => return Ok(Report { changed: true, ..state.report }),
        (true, _) => dir.request_cutover()?,
    }
    while dir.try_lock()?.is_none() {
        if !dir.is_cutover_requested() {
            return Err(Error::StillWritten(
                "the source is still being written to, so the import keeps following: stop the \
                 writers and try again"
                    .to_owned(),
            ));
        }
        std::thread::sleep(RETRY_PAUSE);
    }
    dir.withdraw_cutover()?;
    match read()? {
        State { phase: Phase::Finished, report, .. } => Ok(report),
        _ => Err(failed("the importer stopped before the cut-over: see its output")),
    }
}
