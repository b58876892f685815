//! `--cutover`: asks the importer in another process to finish, through the import directory.

use crate::client::{Client, RETRY_PAUSE, SOURCE, TARGET};
use crate::endpoint::{Access, parse_url};
use crate::options::{Event, Observer};
use crate::progress::state::{Dir, Phase, Report, State};
use crate::server::Info;
use crate::target::spot_check;
use flotilla_client::blocking::{Connection, Error, Result};
use std::path::Path;
use std::time::Duration;

/// Says how the target has lost what was copied, if it has.
fn emptied(state: &State, access: &Access) -> Result<Option<String>> {
    let nodes = state.target_urls.iter().map(|url| parse_url(url, access));
    let nodes = nodes.collect::<Result<Vec<_>>>()?;
    if nodes.is_empty() {
        return Ok(None);
    }
    spot_check::lost_since_end(
        state,
        &mut Client::new(TARGET, nodes, Duration::ZERO, &state.client_name),
    )
}

/// The result of an earlier cut-over, if the source has certainly not changed since, and the target
/// has not been emptied.
fn earlier_result(
    state: State,
    [source, target]: &[Access; 2],
    observer: Observer<'_>,
) -> Result<Report> {
    if state.urls.is_empty() {
        return Err(state.outdated("its source cannot be checked for later writes"));
    }
    for url in &state.urls {
        let info = parse_url(url, source)
            .and_then(|endpoint| Info::of_source(&mut Connection::open(SOURCE, &endpoint)?))
            .map_err(|why| state.outdated(&format!("later writes cannot be ruled out ({why})")))?;
        if !info.write_marks().iter().any(|mark| state.write_marks.contains(mark)) {
            return Err(state.outdated("the source may have changed since"));
        }
    }
    let unchecked = |why| Some(format!("its target cannot be checked ({why})"));
    if let Some(why) = emptied(&state, target).unwrap_or_else(unchecked) {
        return Err(state.outdated(&why));
    }
    observer(Event::Note(&format!("this import has already finished, at {}", state.finished_at())));
    Ok(Report { changed: false, ..state.report })
}

/// Asks the import that follows in `dir` to cut over, and waits for its result. `access` is
/// for the source and the target, which are asked only if the import has finished before.
pub fn cut_over(
    dir: &Path,
    dry_run: bool,
    access: &[Access; 2],
    observer: Observer<'_>,
) -> Result<Report> {
    let dir = Dir(dir.to_owned());
    let failed = |why: &str| Error::Failed(format!("{}: {why}", dir.0.display()));
    let read = || dir.read()?.ok_or_else(|| failed("no import has been started there"));
    let state = read()?;
    match (dir.try_lock()?.is_none(), &state.phase) {
        (_, Phase::Finished) => return earlier_result(state, access, observer),
        (false, _) => return Err(failed("the importer is not running: repeat its command first")),
        (true, Phase::Starting) => return Err(failed("the import has no snapshot yet")),
        (true, _) if state.streams().is_empty() => {
            return Err(failed("the import does not follow"));
        }
        (true, _) if dry_run => {
            let streams = if state.phase == Phase::Copied { state.streams() } else { Vec::new() };
            let source_offsets = streams.iter().map(|stream| stream.offset).collect();
            return Ok(Report { changed: true, source_offsets, ..state.report });
        }
        (true, _) => dir.request_cutover()?,
    }
    observer(Event::Note("waiting for the importer to catch up and compare"));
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
