//! The parts of pub/sub and client-side caching that need no waiting: PUBSUB, the bookkeeping of
//! subscriptions, and CLIENT CACHING, GETREDIR and TRACKINGINFO. `batch::pushes` has the rest.

use super::super::backend::ClientPort;
use super::super::push::{Pushes, confirmation};
use super::super::session::Session;
use super::{error_about, syntax_error};
use bytes::Bytes;
use flotilla_group::messages::feed::SubscriptionKind;
use flotilla_protocol::command::{Command, Id, glob_matches};
use flotilla_protocol::resp::Reply;

/// For a command that changes subscriptions: their kind, and whether it adds them.
pub(in crate::server) fn subscription_change(id: Id) -> Option<(SubscriptionKind, bool)> {
    match id {
        Id::Subscribe => Some((SubscriptionKind::Channel, true)),
        Id::Psubscribe => Some((SubscriptionKind::Pattern, true)),
        Id::Ssubscribe => Some((SubscriptionKind::Shard, true)),
        Id::Unsubscribe => Some((SubscriptionKind::Channel, false)),
        Id::Punsubscribe => Some((SubscriptionKind::Pattern, false)),
        Id::Sunsubscribe => Some((SubscriptionKind::Shard, false)),
        _ => None,
    }
}

/// Subscribes or unsubscribes, and returns one confirmation for each name. An error is the last
/// reply.
pub(in crate::server) fn change_subscriptions(
    pushes: &mut Pushes,
    command: &Command,
    (kind, adds): (SubscriptionKind, bool),
) -> Vec<Reply> {
    let word = command.spec.name;
    let names =
        if command.args.len() > 1 { command.args[1..].to_vec() } else { pushes.names(kind) };
    if names.is_empty() {
        return vec![confirmation(word, Reply::Null, pushes.count(kind))];
    }
    let mut replies = Vec::with_capacity(names.len());
    for name in names {
        if !adds {
            pushes.unsubscribe(kind, &name);
        } else if let Err(refusal) = pushes.subscribe(kind, &name) {
            replies.push(refusal);
            break;
        }
        replies.push(confirmation(word, Reply::Bulk(name), pushes.count(kind)));
    }
    replies
}

/// Like [`change_subscriptions`], inside EXEC. Wraps the confirmations in one push, which EXEC
/// unwraps.
pub(super) fn in_transaction(session: &mut Session, id: Id, command: &Command) -> Reply {
    let change = |change| Reply::Push(change_subscriptions(session.pushes(), command, change));
    subscription_change(id).map_or_else(syntax_error, change)
}

/// PUBSUB. On the cluster port it describes this node only, because clients add up all nodes there.
pub(super) fn pubsub(session: &mut Session, name: &str, args: &[Bytes]) -> Reply {
    let space = match session.space() {
        Ok(space) => space,
        Err(reply) => return reply,
    };
    let everywhere = session.client_port == ClientPort::Plain;
    let is_shard = name.starts_with("shard");
    let kind = if is_shard { SubscriptionKind::Shard } else { SubscriptionKind::Channel };
    match (name, &args[2..]) {
        ("numpat", _) => Reply::Int(space.pattern_count(everywhere) as i64),
        ("numsub" | "shardnumsub", channels) => {
            let count = |name: &Bytes| Reply::Int(space.count(kind, name, everywhere) as i64);
            let pairs = channels.iter().map(|name| [Reply::Bulk(name.clone()), count(name)]);
            Reply::Array(pairs.flatten().collect())
        }
        (_, []) => Reply::bulks(space.names(kind, everywhere)),
        (_, [pattern]) => {
            let names = space.names(kind, everywhere).into_iter();
            Reply::bulks(names.filter(|name| glob_matches(pattern, name, false)))
        }
        _ => error_about(
            "ERR unknown subcommand or wrong number of arguments for '",
            &args[1],
            "'. Try PUBSUB HELP.",
        ),
    }
}

pub(super) fn caching(session: &mut Session, mode: &Bytes) -> Reply {
    let pushes = session.pushes.as_deref_mut();
    let Some((options, pushes)) = pushes.and_then(|all| Some((all.tracking()?.clone(), all)))
    else {
        return Reply::error(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN \
             or OPTOUT mode enabled",
        );
    };
    match mode.to_ascii_lowercase().as_slice() {
        b"yes" if !options.opt_in => Reply::error(
            "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.",
        ),
        b"no" if !options.opt_out => Reply::error(
            "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.",
        ),
        b"yes" | b"no" => {
            pushes.caching = true;
            Reply::Ok
        }
        _ => syntax_error(),
    }
}

pub(super) fn redirect(session: &Session) -> Reply {
    Reply::Int(session.record.mailbox.summary().redirect.map_or(-1, |id| id as i64))
}

pub(super) fn tracking_info(session: &Session) -> Reply {
    let pushes = session.pushes.as_deref();
    let caching = pushes.is_some_and(|pushes| pushes.caching);
    let is_on = pushes.and_then(Pushes::tracking).is_some();
    let options = pushes.and_then(Pushes::tracking).cloned().unwrap_or_default();
    let flags = [
        (true, if is_on { "on" } else { "off" }),
        (options.broadcast, "bcast"),
        (options.opt_in, "optin"),
        (options.opt_in && caching, "caching-yes"),
        (options.opt_out, "optout"),
        (options.opt_out && caching, "caching-no"),
        (options.no_loop, "noloop"),
        (session.record.mailbox.summary().broken_redirect, "broken_redirect"),
    ];
    let flags = flags.into_iter().filter(|(is, _)| *is).map(|(_, flag)| Reply::bulk(flag));
    Reply::Map(vec![
        (Reply::bulk("flags"), Reply::Set(flags.collect())),
        (Reply::bulk("redirect"), redirect(session)),
        (Reply::bulk("prefixes"), Reply::bulks(options.prefixes)),
    ])
}
