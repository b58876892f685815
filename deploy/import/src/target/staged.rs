//! Writes a collection as one large write of the target: its parts are staged, and the last one
//! commits them. Readers see the old value until then, also if the importer stops.
//!
//! That needs format level 5, the right to `RESTORE`, and a `limits.value_bytes_max` of at least
//! 256 KiB with room to spare for an element. Otherwise a collection above 4 MiB is deleted and
//! written in parts, which readers and backups can see. Its size counts each element with its key's
//! name and 64 bytes more.

use crate::client::Client;
use crate::rdb::value::Record;
use flotilla_client::blocking::{Connection, Error, Result, shown};
use flotilla_eval::{RdbParts, RdbUpload, UploadCommit, UploadFailure, UploadTarget};
use flotilla_protocol::resp::Reply;

/// Whether the target has taken a key.
type Taken = std::result::Result<(), UploadFailure>;

/// Replaces a key. Returns false, and has changed nothing, if the target cannot take it this way.
pub(crate) fn write_staged(target: &mut Client, namespace: &str, record: &Record) -> Result<bool> {
    let (mut unsettled, name) = (None, format!("key \"{}\"", shown(&record.key)));
    target.retry(namespace, |connection| match write(connection, record, &mut unsettled)? {
        Ok(()) => Ok(true),
        Err(UploadFailure::Unsupported) => Ok(false),
        Err(UploadFailure::Refused(line)) => Err(connection.refusal(&name, &line)),
        Err(UploadFailure::Lost) => Err(Error::Unavailable(format!(
            "{} did not confirm all parts of {name}",
            connection.peer
        ))),
    })
}

/// The key starts again only once the `unsettled` commit of an earlier attempt can no longer be
/// applied. That could otherwise overwrite a later change.
fn write(
    connection: &mut Connection,
    record: &Record,
    unsettled: &mut Option<UploadCommit>,
) -> Result<Taken> {
    match commit(connection, unsettled)? {
        Err(UploadFailure::Lost) => {}
        taken => return Ok(taken),
    }
    let mut upload = RdbUpload::new(&record.key, record.expires_ms.unwrap_or(0));
    record.value.walk(&record.key, |item| upload.add(item, connection))?;
    match upload.finish(None) {
        Ok(last) => *unsettled = Some(last),
        Err(failure) => return Ok(Err(failure)),
    }
    commit(connection, unsettled)
}

/// Sends the commit, if there is one, and forgets it once its token is no longer valid.
fn commit(connection: &mut Connection, unsettled: &mut Option<UploadCommit>) -> Result<Taken> {
    let Some(last) = unsettled else { return Ok(Err(UploadFailure::Lost)) };
    let reply = connection.with_extra_time(last.installation_max, |connection| {
        let first = connection.request(&last.command)?;
        last.settle(first, connection)
    })?;
    Ok(match reply {
        Some(Reply::Error(line)) if RdbParts::is_unsupported(&line) => {
            Err(UploadFailure::Unsupported)
        }
        Some(Reply::Error(line)) => Err(UploadFailure::Refused(line)),
        None | Some(Reply::Null) => {
            *unsettled = None;
            Err(UploadFailure::Lost)
        }
        Some(_) => Ok(()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::TARGET;
    use crate::endpoint::{Access, parse_url};
    use crate::rdb::value::Value;
    use bytes::Bytes;
    use flotilla_client::blocking::REPLY_LIMITS;
    use flotilla_client::resp::{items, read_reply, text};
    use flotilla_eval::RdbItem;
    use std::io::{BufReader, Write};
    use std::net::TcpListener;
    use std::sync::Arc;
    use std::time::Duration;

    /// Closes the connection instead of answering.
    const CLOSE: &str = "";
    const UNKNOWN: &str = "-UNKNOWN outcome";
    const NULL: &str = "$-1";

    /// Copies a list of two parts to a server that gives these replies. Returns the steps that it
    /// has received, with their tokens.
    fn steps(replies: &'static [&'static str]) -> String {
        let mut parts = RdbParts::new(b"list");
        (0..2).for_each(|_| parts.add(RdbItem::ListElement(vec![b'x'; 200 << 10].into())));
        let payload = parts.take().unwrap();
        let len = payload.len() as u64;
        let value = Value::of_payload(Arc::new(payload), len).unwrap();
        let record = Record::new("list".into(), None, value).unwrap();

        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("redis://{}", listener.local_addr().unwrap());
        let server = std::thread::spawn(move || {
            let mut steps = Vec::new();
            while steps.len() < replies.len() {
                let mut socket = BufReader::new(listener.accept().unwrap().0);
                while let Ok(command) = read_reply(&mut socket, REPLY_LIMITS) {
                    let args: Vec<Bytes> = items(&command).iter().map(text).collect();
                    let mut reply = "+OK";
                    if args[0] == "RESTORE" {
                        reply = replies[steps.len()];
                        steps.push(String::from_utf8(args[6..].join(&b':')).unwrap());
                    }
                    if reply == CLOSE {
                        break;
                    }
                    socket.get_mut().write_all(format!("{reply}\r\n").as_bytes()).unwrap();
                }
            }
            steps.join(" ")
        });
        let endpoints = vec![parse_url(&url, &Access::default()).unwrap()];
        let mut target = Client::new(TARGET, endpoints, Duration::ZERO, "test");
        assert_eq!(write_staged(&mut target, "0", &record), Ok(true));
        drop(target);
        server.join().unwrap()
    }

    #[test]
    fn a_step_without_a_reply_is_resent_before_its_key_starts_again() {
        const A: &str = "$1\r\na";
        const B: &str = "$1\r\nb";
        assert_eq!(steps(&[UNKNOWN, A, CLOSE, "+OK"]), "STAGE: STAGE: COMMIT:a COMMIT:a");
        let refused = steps(&[A, UNKNOWN, "-TRYAGAIN later", "+OK"]);
        assert_eq!(refused, "STAGE: COMMIT:a COMMIT:a COMMIT:a");
        let again = "STAGE: COMMIT:a COMMIT:a STAGE: COMMIT:b";
        assert_eq!(steps(&[A, CLOSE, NULL, B, "+OK"]), again);
        assert_eq!(steps(&[A, UNKNOWN, NULL, B, "+OK"]), again);
        assert_eq!(steps(&[CLOSE, B, "+OK"]), "STAGE: STAGE: COMMIT:b");
    }
}
