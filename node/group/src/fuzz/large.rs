//! Fuzz targets for the rows and requests of large writes.

use super::sample::GROUP;
use super::sample_commands;
use crate::messages::claim::{Claim, ClaimRequest, Claimed, Client};
use crate::messages::lock_poll::{LockPoll, Waiter};
use crate::messages::transaction::Transaction;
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
        claims(),
        Target::new("large-lock-poll", polls.into(), LockPoll::decode, LockPoll::encode),
    ]
}

fn delete() -> Command {
    Command::parse(vec!["DEL".into(), "k".into()]).expect("a valid command")
}

/// Compares bytes rather than values, because NaN is not equal to itself.
fn claims() -> Target {
    let (age, after) = (Duration::from_millis(900), Duration::from_millis(5));
    let claim = |client| {
        let (user, reply) = ("u".into(), (client == Client::Answered).then_some(Reply::Ok));
        Claim { connection: 7, user, age, client, has_begun: true, reply, ..Claim::first(300) }
    };
    let command = Claimed::Command(sample_commands().remove(1));
    let clients = [
        Client::Waiting,
        Client::Gone(after),
        Client::Answered,
        Client::Resent,
        Client::Missed(after),
        Client::Receiving,
    ];
    let transaction = Transaction { then: vec![delete()], ..Default::default() };
    let of_level_six = [
        (Claimed::Transaction(transaction), claim(Client::Waiting)),
        (command.clone(), Claim { write: Some(staged().id), ..claim(Client::Answered) }),
    ];
    let samples = clients.map(|client| (command.clone(), claim(client))).into_iter();
    let encoded = |(request, claim)| ClaimRequest { group: GROUP, request, claim }.encode();
    Target::of_bytes("claim request", samples.chain(of_level_six).map(encoded).collect(), |bytes| {
        ClaimRequest::decode(bytes).map(|request| request.encode())
    })
}
