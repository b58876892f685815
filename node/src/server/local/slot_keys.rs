//! CLUSTER COUNTKEYSINSLOT and GETKEYSINSLOT. Both scan the slot, so any node can answer them.

use super::super::backend::{ClientPort, SessionView};
use super::super::session::Session;
use super::{NOT_AN_INTEGER, integer};
use bytes::Bytes;
use flotilla_eval::{ScanCursor, ScanOptions};
use flotilla_protocol::command::{Command, Id, subcommand};
use flotilla_protocol::resp::{COMMAND_REPLY_BYTES_MAX, Reply};
use flotilla_topology::slot::{SLOT_COUNT, Slot};

/// The COUNT of the first step. Most slots are small, and a step continues into the next slots.
const FIRST_STEP_KEYS: usize = 16;
const STEP_KEYS_MAX: usize = 16_384;

pub(in crate::server) fn answers(command: &Command) -> bool {
    command.spec.id == Id::Cluster
        && subcommand(Id::Cluster, &command.args)
            .is_ok_and(|sub| matches!(sub.name(), "countkeysinslot" | "getkeysinslot"))
}

pub(in crate::server) async fn execute(session: &Session, command: &Command) -> Reply {
    let (Ok(reply) | Err(reply)) = scan_slot(session, &command.args).await;
    reply
}

/// The slot, and for GETKEYSINSLOT the number of keys.
fn parse(args: &[Bytes]) -> Result<(Slot, Option<usize>), Reply> {
    let number = |arg: &Bytes| integer(arg).ok_or_else(|| Reply::error(NOT_AN_INTEGER));
    let (slot, limit) = (number(&args[2])?, args.get(3).map(number).transpose()?);
    let slot = u16::try_from(slot).ok().filter(|slot| *slot < SLOT_COUNT).map(Slot);
    match (slot, limit) {
        (Some(slot), None | Some(0..)) => Ok((slot, limit.map(|limit| limit as usize))),
        (_, None) => Err(Reply::error("ERR Invalid slot")),
        (_, Some(_)) => Err(Reply::error("ERR Invalid slot or number of keys")),
    }
}

async fn scan_slot(session: &Session, args: &[Bytes]) -> Result<Reply, Reply> {
    let (slot, limit) = parse(args)?;
    let view = SessionView { door: ClientPort::Plain, ..session.view()? };
    let (mut keys, mut count, mut bytes) = (Vec::new(), 0, 0);
    let mut cursor = Bytes::from(ScanCursor { slot, position: 0 }.to_integer().to_string());
    let mut step = FIRST_STEP_KEYS;
    while limit.is_none_or(|limit| count < limit) {
        let (next, page) = scan_step(session, view, cursor, step).await?;
        let in_slot = |key: &Reply| matches!(key, Reply::Bulk(name) if Slot::of(name) == slot);
        for key in page.into_iter().filter(in_slot) {
            count += 1;
            if limit.is_some_and(|limit| count <= limit) {
                bytes += key.size();
                keys.push(key);
            }
        }
        if bytes > COMMAND_REPLY_BYTES_MAX {
            return Err(Reply::too_large());
        }
        if next == "0" || ScanOptions::parse(&["SCAN".into(), next.clone()])?.cursor.slot != slot {
            break;
        }
        (cursor, step) = (next, (step * 8).min(STEP_KEYS_MAX));
    }
    Ok(if limit.is_some() { Reply::Array(keys) } else { Reply::Int(count as i64) })
}

/// The next cursor and the keys of one SCAN.
async fn scan_step(
    session: &Session,
    view: SessionView,
    cursor: Bytes,
    count: usize,
) -> Result<(Bytes, Vec<Reply>), Reply> {
    let words = vec!["SCAN".into(), cursor, "COUNT".into(), count.to_string().into()];
    let scan = Command::parse(words).map_err(|error| error.reply())?;
    let reply = session.shared.backend.clone().execute(view, vec![scan]).await.swap_remove(0);
    let Reply::Array(parts) = reply else { return Err(reply) };
    match <[Reply; 2]>::try_from(parts) {
        Ok([Reply::Bulk(next), Reply::Array(keys)]) => Ok((next, keys)),
        _ => Err(Reply::error("ERR the group's reply to SCAN is malformed")),
    }
}
