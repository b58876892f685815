//! Writes copies of keys to the target. Each copy replaces its key, so it may be repeated after any
//! failure, also one whose outcome is unknown.

use crate::client::{Client, RESENDS_MAX, RETRY_PAUSE};
use crate::rdb::value::{Record, STRING_FORM};
use crate::target::staged::write_staged;
use bytes::Bytes;
use flotilla_base::integer::format_integer;
use flotilla_client::blocking::{Connection, Error, Result, shown};
use flotilla_client::resp::Pipeline;
use flotilla_eval::RdbItem;
use flotilla_protocol::resp::Reply;

/// A pipeline is sent when it has so many bytes or commands.
pub(crate) const PIPELINE_BYTES: usize = 1 << 20;
pub(crate) const PIPELINE_COMMANDS: usize = 1024;
/// One command adds at most so many words to a large key, or about so many bytes of rows.
const PART_WORDS: usize = 1024;
const PART_BYTES: usize = 256 << 10;
/// A key up to this weight is written by one RESTORE. Its rows may take four times as much, and one
/// command writes at most 20 MiB.
const ATOMIC_WEIGHT_MAX: u64 = 4 << 20;

/// Sends a pipeline, and returns its first error. `keys` has the key of each command, or the one
/// key of all.
fn execute(connection: &mut Connection, pipeline: &Pipeline, keys: &[&Bytes]) -> Result<()> {
    let mut replies = connection.exchange(pipeline)?;
    // A busy target must not make a large key start again, or it might never finish. Commands at
    // the end that were certainly not applied can be sent again without changing their order.
    for _ in 0..RESENDS_MAX {
        let Some(first) = replies.iter().position(Reply::is_error) else { break };
        if !replies[first..].iter().all(Reply::is_try_again) {
            break;
        }
        std::thread::sleep(RETRY_PAUSE);
        replies.truncate(first);
        replies.extend(connection.exchange(&pipeline.tail(first))?);
    }
    replies.into_iter().zip(keys.iter().cycle()).try_for_each(|(reply, key)| {
        connection.check(reply, || format!("key \"{}\"", shown(key))).map(drop)
    })
}

/// Overwrites the keys of `records`, and deletes the keys in `deleted`.
pub(crate) fn write(
    target: &mut Client,
    namespace: &str,
    records: &[Record],
    deleted: &[Bytes],
) -> Result<()> {
    let (mut pipeline, mut keys) = (Pipeline::default(), Vec::new());
    for key in deleted {
        pipeline.push(&[b"DEL", key]);
        keys.push(key);
    }
    for record in records {
        if record.shape.is_large() {
            write_large(target, namespace, record)?;
            continue;
        }
        push_restore(&mut pipeline, record)?;
        keys.push(&record.key);
        if pipeline.bytes().len() >= PIPELINE_BYTES {
            target.retry(namespace, |connection| execute(connection, &pipeline, &keys))?;
            (pipeline, keys) = Default::default();
        }
    }
    target.retry(namespace, |connection| execute(connection, &pipeline, &keys))
}

fn push_restore(pipeline: &mut Pipeline, record: &Record) -> Result<()> {
    let (expiry, payload) = (record.expires_ms.unwrap_or(0).to_string(), record.value.payload()?);
    pipeline.push(&[b"RESTORE", &record.key, expiry.as_bytes(), &payload, b"REPLACE", b"ABSTTL"]);
    Ok(())
}

/// Replaces a key with one command if it fits.
fn write_large(target: &mut Client, namespace: &str, record: &Record) -> Result<()> {
    let (key, mut pipeline) = (&record.key, Pipeline::default());
    if record.value.form == STRING_FORM {
        let expiry = record.expires_ms.map(|ms| [Bytes::from("PXAT"), ms.to_string().into()]);
        let expiry: Vec<Bytes> = expiry.into_iter().flatten().collect();
        record.value.walk(key, |item| {
            if let RdbItem::String(value) = item {
                pipeline.push_with(&[b"SET", key, &value], &expiry);
            }
            Ok(())
        })?;
        return target.retry(namespace, |connection| execute(connection, &pipeline, &[key]));
    }
    let name = format!("key \"{}\"", shown(key));
    if record.shape.weight <= ATOMIC_WEIGHT_MAX {
        push_restore(&mut pipeline, record)?;
        let fits = target.retry(namespace, |connection| {
            connection.send(&pipeline)?;
            match connection.reply()? {
                // The target has a lower `limits.value_bytes_max`.
                Reply::Error(line) if line.starts_with(b"ERR Protocol error") => Ok(false),
                reply => connection.check(reply, || name.clone()).map(|_| true),
            }
        })?;
        if fits {
            return Ok(());
        }
    }
    write_collection(target, namespace, record)
}

/// Replaces a collection of any size, as one large write if the target can take it so.
fn write_collection(target: &mut Client, namespace: &str, record: &Record) -> Result<()> {
    if write_staged(target, namespace, record)? {
        return Ok(());
    }
    let name = format!("key \"{}\"", shown(&record.key));
    let mut written = target.retry(namespace, |connection| write_in_parts(connection, record));
    if let Err(Error::Unavailable(why) | Error::Moved(why) | Error::Failed(why)) = &mut written {
        *why = format!("{why}; {name} may be half written until the import is resumed");
    }
    written
}

/// Replaces a key by an empty one, adds its elements, and sets its expiry last.
fn write_in_parts(connection: &mut Connection, record: &Record) -> Result<()> {
    let key = &record.key;
    // Only RESTORE can create pending entries for entries that were deleted, so a stream starts
    // with its groups. The reply is awaited: nothing may be added to the old value.
    let first = match &record.shape.empty_stream {
        Some(payload) => Pipeline::of(&[b"RESTORE", key, b"0", payload, b"REPLACE"]),
        None => Pipeline::of(&[b"DEL", key]),
    };
    execute(connection, &first, &[key])?;
    let mut parts = Parts::new(key);
    let mut send =
        |parts: &mut Parts<'_>| execute(connection, &std::mem::take(&mut parts.pipeline), &[key]);
    record.value.walk(key, |item| {
        parts.add(item);
        let (bytes, commands) = (parts.pipeline.bytes(), parts.pipeline.commands());
        let is_full = bytes.len() >= PIPELINE_BYTES || commands >= PIPELINE_COMMANDS;
        if is_full { send(&mut parts) } else { Ok(()) }
    })?;
    parts.close();
    if let Some(ms) = record.expires_ms {
        parts.pipeline.push(&[b"PEXPIREAT", key, ms.to_string().as_bytes()]);
    }
    send(&mut parts)
}

fn stream_id((ms, seq): (u64, u64)) -> String {
    format!("{ms}-{seq}")
}

/// Turns the items of one value into commands of bounded size.
struct Parts<'k> {
    key: &'k [u8],
    pipeline: Pipeline,
    /// The command that is being filled, with its words and their size as rows.
    name: &'static [u8],
    words: Vec<Bytes>,
    bytes: usize,
    /// The expiries of the hash fields in `words`.
    expiries: Vec<(Bytes, u64)>,
}

impl<'k> Parts<'k> {
    fn new(key: &'k [u8]) -> Parts<'k> {
        let (pipeline, words, expiries) = Default::default();
        Parts { key, pipeline, name: b"", words, bytes: 0, expiries }
    }

    fn add(&mut self, item: RdbItem) {
        let key = self.key;
        match item {
            RdbItem::String(value) => self.pipeline.push(&[b"SET", key, &value]),
            RdbItem::ListElement(value) => self.extend(b"RPUSH", [value]),
            RdbItem::Member(name) => self.extend(b"SADD", [name]),
            RdbItem::Scored(name, score) => {
                let score = match score as i64 {
                    whole if whole as f64 == score => format_integer(whole),
                    _ => format!("{score:e}").into(),
                };
                self.extend(b"ZADD", [score, name]);
            }
            RdbItem::Field(name, value, expires_ms) => {
                self.extend(b"HSET", [name.clone(), value]);
                self.expiries.extend(expires_ms.map(|ms| (name, ms)));
            }
            RdbItem::Entry(id, words) => {
                self.pipeline.push_with(&[b"XADD", key, stream_id(id).as_bytes()], &words);
            }
            RdbItem::StreamEnd(end) => self.pipeline.push(&[
                b"XSETID",
                key,
                stream_id(end.last_id).as_bytes(),
                b"ENTRIESADDED",
                end.entries_added.to_string().as_bytes(),
                b"MAXDELETEDID",
                stream_id(end.max_deleted_id).as_bytes(),
            ]),
        }
    }

    fn extend<const N: usize>(&mut self, name: &'static [u8], words: [Bytes; N]) {
        let bytes = self.key.len() + words.iter().map(Bytes::len).sum::<usize>();
        if self.words.len() >= PART_WORDS || self.bytes + bytes > PART_BYTES {
            self.close();
        }
        self.name = name;
        self.bytes += bytes;
        self.words.extend(words);
    }

    /// Moves the command that is being filled into the pipeline.
    fn close(&mut self) {
        if !self.words.is_empty() {
            self.pipeline.push_with(&[self.name, self.key], &self.words);
        }
        for (field, ms) in self.expiries.drain(..) {
            let ms = ms.to_string();
            self.pipeline.push(&[b"HPEXPIREAT", self.key, ms.as_bytes(), b"FIELDS", b"1", &field]);
        }
        self.words.clear();
        self.bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::TARGET;
    use crate::endpoint::{Access, parse_url};
    use crate::rdb::value::Value;
    use flotilla_client::blocking::REPLY_LIMITS;
    use flotilla_client::resp::{items, read_reply, text};
    use std::io::{BufReader, Write};
    use std::net::TcpListener;
    use std::sync::Arc;
    use std::time::Duration;

    /// Copies a list to a server that is too old to stage it. That answers the second RPUSH with
    /// `error`, and so all later ones of that pipeline if `to_the_end`. Returns how often the copy
    /// started.
    fn starts_of_copy(error: &'static str, to_the_end: bool) -> usize {
        const PARTS: usize = 5;
        let elements: Vec<Bytes> = (0..PARTS * PART_WORDS).map(|n| n.to_string().into()).collect();
        let mut payload = [&[1, 0x80][..], &(elements.len() as u32).to_be_bytes()].concat();
        elements.iter().for_each(|one| payload.extend([&[one.len() as u8], &one[..]].concat()));
        payload.extend([0; 10]);
        let len = payload.len() as u64;
        let value = Value::of_payload(Arc::new(Bytes::from(payload)), len).unwrap();
        let record = Record::new("list".into(), None, value).unwrap();

        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("redis://{}", listener.local_addr().unwrap());
        let server = std::thread::spawn(move || {
            let (mut list, mut pushes, mut starts) = (Vec::new(), 0, 0);
            for socket in listener.incoming() {
                let mut socket = BufReader::new(socket.unwrap());
                while let Ok(command) = read_reply(&mut socket, REPLY_LIMITS) {
                    let args: Vec<Bytes> = items(&command).iter().map(text).collect();
                    let mut reply = "+OK";
                    if args[0] == "RESTORE" {
                        reply = "-ERR syntax error";
                    } else if args[0] == "DEL" {
                        starts += 1;
                        list.clear();
                    } else if args[0] == "RPUSH" {
                        pushes += 1;
                        if pushes == 2 || to_the_end && (2..=PARTS).contains(&pushes) {
                            reply = error;
                        }
                        if !reply.starts_with("-TRYAGAIN") {
                            list.extend_from_slice(&args[2..]);
                        }
                    }
                    socket.get_mut().write_all(format!("{reply}\r\n").as_bytes()).unwrap();
                }
                if pushes > PARTS {
                    break;
                }
            }
            (list, starts)
        });
        let endpoints = vec![parse_url(&url, &Access::default()).unwrap()];
        let mut target = Client::new(TARGET, endpoints, Duration::from_secs(60), "test");
        write_collection(&mut target, "0", &record).unwrap();
        drop(target);
        let (list, starts) = server.join().unwrap();
        assert!(list == elements, "the list differs after {error}");
        starts
    }

    #[test]
    fn a_large_list_continues_only_after_parts_that_were_certainly_not_applied() {
        assert_eq!(starts_of_copy("-TRYAGAIN not applied", true), 1);
        assert_eq!(starts_of_copy("-TRYAGAIN not applied", false), 2);
        assert_eq!(starts_of_copy("-UNKNOWN outcome", true), 2);
    }
}
