//! Fuzz targets for the rows and requests of large writes.

use crate::messages::claim::{Claim, ClaimRequest, Client};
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
    vec![
        Target::new("large-piece", vec![piece], decode_piece, |it| encode_piece(it)),
        Target::new("large-install", vec![install], Install::decode, Install::encode),
        // Compares bytes rather than values, because NaN is not equal to itself.
        Target::of_bytes("large-claim", claims(), |bytes| {
            ClaimRequest::decode(bytes).map(|request| request.encode())
        }),
    ]
}

fn claims() -> Vec<Bytes> {
    let command = Command::parse(vec!["DEL".into(), "k".into()]).expect("a valid command");
    let age = Duration::from_secs(5);
    let encoded = |client| {
        let has_begun = client == Client::Waiting;
        let reply = has_begun.then_some(Reply::Int(70_000));
        let claim =
            Claim { id: u64::MAX, connection: 7, user: "u".into(), age, client, has_begun, reply };
        ClaimRequest { group: super::sample::GROUP, command: command.clone(), claim }.encode()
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
