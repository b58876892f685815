//! What a command of the replication stream changes. No I/O.

use bytes::Bytes;
use flotilla_protocol::command::Command;

/// Commands that change one key without touching its expiry, and whose result depends only on that
/// key's contents. Redis replicates commands that involve time or chance in such a form.
const REPLAYABLE: &[&str] = &[
    "append",
    "bitfield",
    "geoadd",
    "hdel",
    "hincrby",
    "hmset",
    "hset",
    "hsetnx",
    "linsert",
    "lpop",
    "lpush",
    "lpushx",
    "lrem",
    "lset",
    "ltrim",
    "rpop",
    "rpush",
    "rpushx",
    "sadd",
    "setbit",
    "setrange",
    "srem",
    "xack",
    "xadd",
    "xclaim",
    "xdel",
    "xgroup",
    "xsetid",
    "xtrim",
    "zadd",
    "zincrby",
    "zpopmax",
    "zpopmin",
    "zrem",
    "zremrangebylex",
    "zremrangebyrank",
    "zremrangebyscore",
];

/// A key, with its database unless that is the selected one.
pub(crate) type Touched = (Option<u32>, Bytes);

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// No data changes.
    Nothing,
    Select(u32),
    /// One key changes, and executing the command on an equal copy changes that in the same way.
    Replayable(Bytes),
    /// An element moves from the first list to the second, as by these two commands.
    ListMove {
        pop: &'static str,
        push: &'static str,
    },
    /// SMOVE, which Redis replicates only if the first set had the member.
    SetMove,
    Keys(Vec<Touched>),
    FlushDatabase,
    FlushAll,
    Swap(u32, u32),
    Functions,
    /// Flotilla does not know the command, so only the source can name its keys.
    Unknown,
}

fn number(arg: Option<&Bytes>) -> Option<u32> {
    std::str::from_utf8(arg?).ok()?.parse().ok()
}

pub(crate) fn change_of(args: &[Bytes]) -> Change {
    let name = args.first().map(|name| name.to_ascii_lowercase()).unwrap_or_default();
    let change = match &name[..] {
        b"ping" | b"multi" | b"exec" | b"replconf" | b"publish" | b"spublish" | b"script" => {
            Some(Change::Nothing)
        }
        b"select" => number(args.get(1)).map(Change::Select),
        b"flushdb" => Some(Change::FlushDatabase),
        b"flushall" => Some(Change::FlushAll),
        b"function" => Some(Change::Functions),
        b"swapdb" => number(args.get(1)).zip(number(args.get(2))).map(|(a, b)| Change::Swap(a, b)),
        b"move" => number(args.get(2))
            .map(|db| Change::Keys(vec![(None, args[1].clone()), (Some(db), args[1].clone())])),
        b"copy" => args.get(2).map(|key| {
            let option = args[3..].iter().rposition(|arg| arg.eq_ignore_ascii_case(b"db"));
            Change::Keys(vec![(option.and_then(|at| number(args.get(at + 4))), key.clone())])
        }),
        _ => Command::parse(args.to_vec()).ok().and_then(|command| change_of_known(&command)),
    };
    change.unwrap_or(Change::Unknown)
}

fn change_of_known(command: &Command) -> Option<Change> {
    let (name, first) = (command.spec.name, command.first_key()?.clone());
    Some(if REPLAYABLE.contains(&name) {
        Change::Replayable(first)
    } else if matches!(name, "rpoplpush" | "lmove" | "smove") {
        change_of_move(name, &command.args)
    } else if name.ends_with("store") {
        // The other keys are only read, and may be large.
        Change::Keys(vec![(None, command.args[1].clone())])
    } else {
        Change::Keys(command.keys().map(|key| (None, key.clone())).collect())
    })
}

/// The two keys may be in different partitions of the target, so a move is replayed in two steps.
fn change_of_move(name: &str, args: &[Bytes]) -> Change {
    let is = |at: usize, end: &[u8]| args.get(at).is_some_and(|arg| arg.eq_ignore_ascii_case(end));
    match name {
        _ if args[1] == args[2] => Change::Replayable(args[1].clone()),
        "smove" => Change::SetMove,
        _ => Change::ListMove {
            pop: if is(3, b"left") { "LPOP" } else { "RPOP" },
            push: if is(4, b"right") { "RPUSH" } else { "LPUSH" },
        },
    }
}

/// Whether Redis also sends this command by itself, when keys or fields expire.
pub(crate) fn may_be_expiry(args: &[Bytes]) -> bool {
    let names: [&[u8]; 3] = [b"del", b"unlink", b"hdel"];
    args.first().is_some_and(|first| names.iter().any(|name| first.eq_ignore_ascii_case(name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(line: &'static str) -> Change {
        change_of(&line.split(' ').map(Bytes::from).collect::<Vec<_>>())
    }

    #[test]
    fn commands_name_the_keys_that_they_change() {
        let keys = |all: &[(Option<u32>, &'static str)]| {
            Change::Keys(all.iter().map(|(db, key)| (*db, Bytes::from(*key))).collect())
        };
        assert_eq!(change("MSET a 1 b 2"), keys(&[(None, "a"), (None, "b")]));
        assert_eq!(change("LMOVE a b LEFT RIGHT"), Change::ListMove { pop: "LPOP", push: "RPUSH" });
        assert_eq!(change("RPOPLPUSH a b"), Change::ListMove { pop: "RPOP", push: "LPUSH" });
        assert_eq!(change("RPOPLPUSH a a"), Change::Replayable("a".into()));
        assert_eq!(change("ZUNIONSTORE d 2 a b"), keys(&[(None, "d")]));
        assert_eq!(change("SORT a STORE d"), keys(&[(None, "a"), (None, "d")]));
        assert_eq!(change("MOVE a 3"), keys(&[(None, "a"), (Some(3), "a")]));
        assert_eq!(change("COPY a db REPLACE DB 2"), keys(&[(Some(2), "db")]));
        assert_eq!(change("PEXPIREAT a 5"), keys(&[(None, "a")]));
        assert_eq!(change("XGROUP SETID s g 1-1"), Change::Replayable("s".into()));
        assert_eq!(change("SwapDB 0 1"), Change::Swap(0, 1));
        assert_eq!(change("JSON.SET a $ 1"), Change::Unknown);
        assert_eq!(change("MOVE"), Change::Unknown);
    }

    #[test]
    fn replayable_commands_are_writes_of_one_key() {
        for name in REPLAYABLE {
            let spec = flotilla_protocol::command::lookup(name.as_bytes()).expect(name);
            let args = vec![Bytes::from("1"); 8];
            assert!(spec.is_write() && spec.keys.positions(&args).count() == 1, "{name}");
        }
    }
}
