//! The parts specific to blocking commands: the timeout, and what the command waits for.
//!
//! Evaluation never blocks: it pops an element if there is one and returns null otherwise. The
//! router does the waiting, then retries the command on the one key that became ready.

use super::args::Stop;
use super::long_double::LongDouble;
use crate::commands::streams::wait::{self, StreamWait};
use bytes::Bytes;
use flotilla_model::Type;
use flotilla_protocol::command::{Command, Family, Id};
use flotilla_protocol::resp::Reply;
use std::time::Duration;

/// Parses a timeout into milliseconds; 0 means no timeout.
pub(crate) fn timeout(arg: &[u8]) -> Result<u64, Stop> {
    let error = |line: &str| Stop::error(line.to_owned());
    let seconds = LongDouble::parse(arg);
    let seconds = seconds.ok_or_else(|| error("ERR timeout is not a float or out of range"))?;
    // Redis reports a timeout that overflows 64 bits as negative.
    let ms = seconds.thousandfold().and_then(|ms| u64::try_from(ms).ok());
    ms.ok_or_else(|| error("ERR timeout is negative"))
}

/// The keys of BLPOP and similar commands, whose last argument is the timeout.
pub(crate) fn keys_before_timeout(args: &[Bytes]) -> Result<&[Bytes], Stop> {
    let (max_wait, names) = args.split_last().ok_or_else(Stop::syntax)?;
    timeout(max_wait)?;
    Ok(names)
}

fn reply_of(stop: Stop) -> Reply {
    match stop {
        Stop::Reply(reply) => reply,
        Stop::Io(error) => Reply::error(format!("ERR {error}")),
    }
}

/// What a blocking command waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Awaited {
    /// The distinct keys, in the command's order. It waits until one of them exists.
    pub keys: Vec<Bytes>,
    /// The type that the key must have.
    pub ty: Type,
    /// `None` waits for ever.
    pub timeout: Option<Duration>,
}

impl Awaited {
    /// Extracts what a blocking command waits for. The error is the reply.
    pub fn of(command: &Command) -> Result<Awaited, Reply> {
        let timeout_of = |ms| (ms > 0).then(|| Duration::from_millis(ms));
        if command.spec.family == Family::Stream && command.may_block() {
            let waits = wait::waits(command).map_err(reply_of)?;
            let timeout = timeout_of(waits.timeout_ms);
            return Ok(Awaited { keys: waits.keys, ty: Type::Stream, timeout });
        }
        let args = &command.args;
        let (ty, max_wait) = match command.spec.id {
            Id::BlPop | Id::BrPop | Id::BlMove | Id::BrpopLpush => (Type::List, args.last()),
            Id::BlmPop => (Type::List, args.get(1)),
            Id::BzPopMin | Id::BzPopMax => (Type::SortedSet, args.last()),
            Id::BzmPop => (Type::SortedSet, args.get(1)),
            _ => {
                let line = format!("ERR '{}' is not a blocking command", command.spec.name);
                return Err(Reply::error(line));
            }
        };
        let ms = timeout(max_wait.map_or(&[], |arg| arg)).map_err(reply_of)?;
        // A move waits for its source only.
        let count = if Awaited::has_target(command) { 1 } else { usize::MAX };
        let mut keys: Vec<Bytes> = Vec::new();
        let mut seen = std::collections::HashSet::new();
        for key in command.keys().take(count).filter(|key| seen.insert(*key)) {
            keys.push(key.clone());
        }
        Ok(Awaited { keys, ty, timeout: timeout_of(ms) })
    }

    /// What a blocking read of streams waits for in each of its [`Awaited::keys`]. Empty for other
    /// commands.
    pub fn stream_waits(command: &Command) -> Vec<StreamWait> {
        let waits = (command.spec.family == Family::Stream).then(|| wait::waits(command).ok());
        waits.flatten().map(|waits| waits.conditions).unwrap_or_default()
    }

    /// The same command restricted to one of its keys. The others may have changed type meanwhile,
    /// which must not fail the blocked client.
    pub fn narrowed(command: &Command, key: &Bytes) -> Command {
        let args = &command.args;
        let name = args[0].clone();
        let args = match command.spec.id {
            Id::BlmPop | Id::BzmPop => {
                let options = 3 + command.keys().count();
                let head = [name, args[1].clone(), Bytes::from_static(b"1"), key.clone()];
                let options = args.get(options..).unwrap_or_default();
                head.into_iter().chain(options.iter().cloned()).collect()
            }
            Id::Xread | Id::XreadGroup => {
                wait::narrowed(command, key).unwrap_or_else(|| args.clone())
            }
            _ if Awaited::has_target(command) => args.clone(),
            _ => [name, key.clone()].into_iter().chain(args.last().cloned()).collect(),
        };
        Command { spec: command.spec, args }
    }

    /// Whether a blocking command has a second key, which it pushes to.
    pub fn has_target(command: &Command) -> bool {
        matches!(command.spec.id, Id::BlMove | Id::BrpopLpush)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(line: &str) -> Command {
        let words = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes()));
        Command::parse(words.collect()).unwrap()
    }

    /// The expected values are those of `redis-server` 7.0.15 on x86-64.
    #[test]
    fn timeouts_are_read_as_by_redis() {
        let ms = |text: &str| match timeout(text.as_bytes()) {
            Ok(ms) => ms.to_string(),
            Err(Stop::Reply(Reply::Error(line))) => String::from_utf8_lossy(&line).into_owned(),
            Err(other) => panic!("{other:?}"),
        };
        for (text, want) in [
            ("0", "0"),
            ("-0", "0"),
            ("-0.0001", "0"),
            ("-0.001", "0"), // a thousand times this float is a little above -1
            ("0.0001", "1"),
            ("0.001", "1"),
            ("0.0011", "2"),
            ("1.5", "1500"),
            ("0x1", "1000"),
            ("1e-4000", "1"),
            ("9223372036854775", "9223372036854775000"),
        ] {
            assert_eq!(ms(text), want, "{text}");
        }
        for text in ["-1", "-0.0011", "inf", "-inf", "1e17", "1e400", "9223372036854776"] {
            assert_eq!(ms(text), "ERR timeout is negative", "{text}");
        }
        for text in ["", "x", "nan", " 1", "1 ", "1e5000"] {
            assert_eq!(ms(text), "ERR timeout is not a float or out of range", "{text}");
        }
    }

    #[test]
    fn a_blocking_command_lists_its_keys_and_narrows_to_one() {
        for (line, keys, ty, ms, of_b) in [
            ("BLPOP a b a 0", "a b", Type::List, 0, "BLPOP b 0"),
            ("BRPOP a 1.5", "a", Type::List, 1500, "BRPOP b 1.5"),
            ("BLMPOP 2 2 a b LEFT COUNT 3", "a b", Type::List, 2000, "BLMPOP 2 1 b LEFT COUNT 3"),
            ("BLMOVE a b LEFT RIGHT 1", "a", Type::List, 1000, "BLMOVE a b LEFT RIGHT 1"),
            ("BRPOPLPUSH a b 0.1", "a", Type::List, 100, "BRPOPLPUSH a b 0.1"),
            ("BZPOPMIN a b 0", "a b", Type::SortedSet, 0, "BZPOPMIN b 0"),
            ("BZPOPMAX a 0", "a", Type::SortedSet, 0, "BZPOPMAX b 0"),
            ("BZMPOP 0 2 a b MIN", "a b", Type::SortedSet, 0, "BZMPOP 0 1 b MIN"),
        ] {
            let asked = command(line);
            let awaited = Awaited::of(&asked).unwrap();
            assert_eq!(awaited.keys, command(&format!("DEL {keys}")).args[1..], "{line}");
            assert_eq!(awaited.ty, ty, "{line}");
            let wanted = (ms > 0).then(|| Duration::from_millis(ms));
            assert_eq!(awaited.timeout, wanted, "{line}");
            let narrowed = Awaited::narrowed(&asked, &Bytes::from_static(b"b"));
            assert_eq!(narrowed, command(of_b), "{line}");
        }
        assert!(Awaited::of(&command("BLPOP a -1")).is_err());
        assert!(Awaited::of(&command("LPOP a")).is_err());
    }
}
