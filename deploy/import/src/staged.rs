//! Writes a collection as one large write of the target: its parts are staged, and the last one
//! commits them. Readers see the old value until then, also if the importer stops.

use crate::client::{Connection, RESENDS_MAX, RETRY_PAUSE};
use crate::error::{Error, Result, shown};
use crate::value::Record;
use bytes::Bytes;
use flotilla_client::resp::Pipeline;
use flotilla_eval::RdbParts;
use flotilla_protocol::resp::Reply;
use std::time::{Duration, Instant};

/// The reply to a commit comes once the key is installed. This is the slowest rate, as weight per
/// second, at which the importer waits for that.
const INSTALL_RATE_MIN: u64 = 64 << 10;

fn installation_max(record: &Record) -> Duration {
    Duration::from_secs(record.shape.weight / INSTALL_RATE_MIN)
}

/// Replaces a key. Returns false, and has changed nothing, if the target cannot take it this way.
pub(crate) fn write_staged(connection: &mut Connection, record: &Record) -> Result<bool> {
    let (mut parts, mut token) = (RdbParts::new(&record.key), Some(Bytes::new()));
    record.value.walk(&record.key, |item| {
        if parts.is_full_for(&item) {
            token = send(connection, record, &mut parts, (b"STAGE", token.take()))?;
        }
        if token.is_some() {
            parts.add(item);
        }
        Ok(())
    })?;
    connection.with_extra_time(installation_max(record), |connection| {
        Ok(send(connection, record, &mut parts, (b"COMMIT", token))?.is_some())
    })
}

/// Sends the collected part. Returns the next token, or `None` if the target cannot take the part.
fn send(
    connection: &mut Connection,
    record: &Record,
    parts: &mut RdbParts,
    (step, token): (&[u8], Option<Bytes>),
) -> Result<Option<Bytes>> {
    let (Some(payload), Some(token)) = (parts.take(), token) else { return Ok(None) };
    let (key, expiry) = (&record.key, record.expires_ms.unwrap_or(0).to_string());
    let command = Pipeline::of(&[
        b"RESTORE",
        key,
        expiry.as_bytes(),
        &payload,
        b"REPLACE",
        b"ABSTTL",
        step,
        &token,
    ]);
    let (mut resends, began) = (0..RESENDS_MAX, Instant::now());
    loop {
        connection.send(&command)?;
        let name = || format!("key \"{}\"", shown(key));
        match connection.reply()? {
            // A busy target must not make the key start again, or it might never finish.
            reply if reply.is_try_again() && resends.next().is_some() => {
                std::thread::sleep(RETRY_PAUSE);
            }
            // The target's reply deadline has passed. The same command takes the first one's reply.
            Reply::Error(line)
                if step == b"COMMIT"
                    && line.starts_with(b"UNKNOWN ")
                    && began.elapsed() < installation_max(record) =>
            {
                std::thread::sleep(RETRY_PAUSE);
            }
            Reply::Error(line) if RdbParts::is_unsupported(&line) => return Ok(None),
            Reply::Null => {
                let why = format!("{} has lost the first parts of {}", connection.peer, name());
                return Err(Error::Unavailable(why));
            }
            Reply::Bulk(next) => return Ok(Some(next)),
            reply => return connection.check(reply, name).map(|_| Some(Bytes::new())),
        }
    }
}
