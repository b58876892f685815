//! Fuzz targets for the rows and requests of large writes.

use super::sample::GROUP;
use crate::messages::claim::{Claim, ClaimRequest, Claimed, Client};
use crate::messages::lock_poll::{LockPoll, Waiter};
use crate::messages::transaction::Transaction;
use bytes::Bytes;
use flotilla_base::fuzz::Target;
use flotilla_model::Type;
use flotilla_model::staged::{Change, Install, Staged, decode_piece, encode_piece};
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use flotilla_topology::slot::Slot;
use flotilla_topology::stamp::Stamp;
use std::time::Duration;

pub(super) fn staged() -> Staged {
    Staged { pieces: 300, count: 70_000, ..Staged::new(Slot(5), Stamp::ZERO, Type::Hash) }
}

pub(super) fn targets() -> Vec<Target> {
    let removal = Change::removal("g".into(), Vec::new());
    let piece = vec![Change::write("f".into(), "v".into(), 1 << 40), removal];
    let install = Install { key: "k".into(), staged: staged(), stamp: Stamp::ZERO, next: 200 };
    let polls = [Waiter::Copy(u64::MAX), Waiter::Commands(vec![delete()])]
        .map(|waiter| LockPoll { group: GROUP, waiter });
    vec![
        Target::new("large-piece", vec![piece], decode_piece, |it| encode_piece(it)),
        Target::new("large-install", vec![install], Install::decode, Install::encode),
        // Compares bytes rather than values, because NaN is not equal to itself.
        Target::of_bytes("large-claim", claims(), |bytes| {
            ClaimRequest::decode(bytes).map(|request| request.encode())
        }),
        Target::new("large-lock-poll", polls.into(), LockPoll::decode, LockPoll::encode),
    ]
}

fn delete() -> Command {
    Command::parse(vec!["DEL".into(), "k".into()]).expect("a valid command")
}

fn claims() -> Vec<Bytes> {
    let age = Duration::from_secs(5);
    let encoded = |client| {
        let has_begun = client == Client::Waiting;
        let (reply, write) = has_begun.then(|| (Reply::Int(70_000), staged().id)).unzip();
        let (id, user) = (u64::MAX, "u".into());
        let claim = Claim { id, connection: 7, user, age, client, has_begun, reply, write };
        let request = match client {
            Client::Resent => {
                Claimed::Transaction(Transaction { then: vec![delete()], ..Default::default() })
            }
            _ => Claimed::Command(delete()),
        };
        ClaimRequest { group: GROUP, request, claim }.encode()
    };
    [
        Client::Waiting,
        Client::Gone(age),
        Client::Answered,
        Client::Resent,
        Client::Missed(age),
        Client::Receiving,
    ]
    .map(encoded)
    .into()
}
