//! SENTINEL, ROLE and `INFO sentinel` on the Sentinel port, with the fields of Redis Sentinel in
//! its order. Fields about pings, votes and offsets have fixed values.

use super::super::discovery::{Instance, Monitored, sentinel_id};
use super::super::session::Session;
use super::cluster::node_id;
use super::sentinel::{View, views};
use flotilla_protocol::command::{Command, CommandError, Id, subcommand};
use flotilla_protocol::resp::Reply;
use std::sync::Arc;
use std::time::Instant;

/// The subcommands that only this port has, each with its arity and its summary.
const OWN_SUBCOMMANDS: [(&str, usize, &str); 2] = [
    ("ckquorum", 3, "Counts the usable Sentinels. Fails while the master is in doubt."),
    ("myid", 2, "The id of this Sentinel."),
];

type Fields = Vec<(&'static str, String)>;

pub(super) fn sentinel(session: &Session, command: &Command) -> Reply {
    let name = match subcommand_name(command) {
        Ok("help") => return help(command),
        Ok(name) => name,
        Err(error) => return error.reply(),
    };
    let backend = &session.shared.backend;
    let map = backend.map();
    let all = views(session, map.as_deref());
    if name == "masters" {
        let entries = all.iter().filter_map(|view| monitored(view).map(|it| master(view, &it)));
        return Reply::Array(entries.collect());
    }
    let Some(cluster) = map.as_ref().map(|map| map.cluster) else { return not_known_yet() };
    if name == "myid" {
        return Reply::bulk(sentinel_id(cluster, backend.node()));
    }
    let Some(view) = all.iter().find(|view| view.name.as_bytes() == command.args[2]) else {
        return match name {
            _ if session.awaits_namespaces() => not_known_yet(),
            "get-master-addr-by-name" => Reply::NullArray,
            _ => Reply::error("ERR No such master with that name"),
        };
    };
    let Some(it) = monitored(view) else { return not_known_yet() };
    let abstains = it.abstains(cluster, session.shared.following().abstains_after);
    match name {
        "get-master-addr-by-name" | "master" | "replicas" | "slaves" if abstains => {
            Reply::error("IDONTKNOW the master may have been replaced: ask another Sentinel")
        }
        "get-master-addr-by-name" => Reply::bulks(view.address(&it.master.at)),
        "master" => master(view, &it),
        "replicas" | "slaves" => {
            let replicas = it.replicas.iter().map(|one| replica(view, one, &it.master));
            let others = it.candidates().map(|one| replica(view, &one, &it.master));
            Reply::Array(Vec::from_iter(replicas.chain(others)))
        }
        "sentinels" => Reply::Array(it.sentinels.iter().map(|one| peer(view, one)).collect()),
        "ckquorum" => quorum(&it),
        _ => unreachable!("sentinel|{name} is in the table"),
    }
}

fn subcommand_name(command: &Command) -> Result<&'static str, CommandError> {
    let args = &command.args;
    match OWN_SUBCOMMANDS.into_iter().find(|own| args[1].eq_ignore_ascii_case(own.0.as_bytes())) {
        Some((name, arity, _)) if args.len() == arity => Ok(name),
        Some((name, ..)) => Err(CommandError::arity(&format!("sentinel|{name}"))),
        None => Ok(subcommand(Id::Sentinel, args)?.name()),
    }
}

fn help(command: &Command) -> Reply {
    let mut help = super::help(command);
    if let Reply::Array(lines) = &mut help {
        for (name, _, summary) in OWN_SUBCOMMANDS {
            let own = [name.to_ascii_uppercase(), format!("    {summary}")];
            lines.extend(own.map(|line| Reply::Simple(line.into())));
        }
    }
    help
}

/// Nil would mean an unknown name. On this error code, Predis too asks the next Sentinel.
fn not_known_yet() -> Reply {
    Reply::error("IDONTKNOW this node has known no master since it started: ask another Sentinel")
}

fn monitored(view: &View<'_>) -> Option<Arc<Monitored>> {
    view.session.shared.sentinel.get(view.info.id)
}

pub(super) fn role(session: &Session) -> Reply {
    let map = session.shared.backend.map();
    let all = views(session, map.as_deref());
    let names = Reply::bulks(all.iter().map(|view| view.name.to_owned()));
    Reply::Array(vec![Reply::bulk("sentinel"), names])
}

/// The fields of `INFO sentinel`.
pub(super) fn info(session: &Session) -> Vec<(String, String)> {
    let map = session.shared.backend.map();
    let masters = Vec::from_iter(views(session, map.as_deref()).iter().filter_map(info_line));
    let counts = [
        ("masters", masters.len() as i64),
        ("tilt", 0),
        ("tilt_since_seconds", -1),
        ("running_scripts", 0),
        ("scripts_queue_length", 0),
        ("simulate_failure_flags", 0),
    ];
    let counts = counts.map(|(name, count)| (format!("sentinel_{name}"), count.to_string()));
    let masters = masters.into_iter().enumerate().map(|(at, line)| (format!("master{at}"), line));
    counts.into_iter().chain(masters).collect()
}

fn info_line(view: &View<'_>) -> Option<String> {
    let it = monitored(view)?;
    Some(format!(
        "name={},status={},address={},slaves={},sentinels={}",
        view.name,
        if it.master.down_since.is_some() { "sdown" } else { "ok" },
        view.address(&it.master.at).join(":"),
        it.replica_count(),
        it.sentinels.len() + 1,
    ))
}

/// Sentinel ports do not vote, so this only tells whether this one can lead clients to a master.
fn quorum(it: &Monitored) -> Reply {
    let usable = 1 + it.sentinels.iter().filter(|one| one.down_since.is_none()).count();
    if it.master.down_since.is_some() {
        return Reply::error(format!(
            "NOQUORUM {usable} usable Sentinels. The master is in doubt: see flotilla status"
        ));
    }
    let line =
        format!("OK {usable} usable Sentinels. Quorum and failover authorization can be reached");
    Reply::Simple(line.into())
}

fn master(view: &View<'_>, it: &Monitored) -> Reply {
    let epoch = view.map.home_of(view.info.id).map_or(0, |it| it.home.epoch);
    let more = vec![
        ("config-epoch", epoch.to_string()),
        ("num-slaves", it.replica_count().to_string()),
        ("num-other-sentinels", it.sentinels.len().to_string()),
        ("quorum", "1".into()),
        ("failover-timeout", "180000".into()),
        ("parallel-syncs", "1".into()),
    ];
    entry(view, &it.master, "master", [view.name.to_owned(), node_id(&it.master.at.name)], more)
}

fn replica(view: &View<'_>, it: &Instance, master: &Instance) -> Reply {
    let ([host, port], unlinked) = (view.address(&master.at), it.down_since.or(master.down_since));
    let more = vec![
        ("master-link-down-time", ms_since(unlinked)),
        ("master-link-status", if unlinked.is_some() { "err" } else { "ok" }.into()),
        ("master-host", host),
        ("master-port", port),
        ("slave-priority", "100".into()),
        ("slave-repl-offset", "0".into()),
        ("replica-announced", "1".into()),
    ];
    let kind = if it.is_candidate { "candidate" } else { "replica" };
    let id = node_id(&format!("{}/{}/{kind}", it.at.cluster, it.at.name));
    entry(view, it, "slave", [it.at.address.clone(), id], more)
}

fn peer(view: &View<'_>, it: &Instance) -> Reply {
    let more = vec![
        ("last-hello-message", ms_since(it.down_since)),
        ("voted-leader", "?".into()),
        ("voted-leader-epoch", "0".into()),
    ];
    let id = sentinel_id(it.at.cluster, &it.at.name);
    entry(view, it, "sentinel", [id.clone(), id], more)
}

fn entry(
    view: &View<'_>,
    it: &Instance,
    role: &str,
    [name, id]: [String; 2],
    more: Fields,
) -> Reply {
    let ([host, port], down_ms) = (view.address(&it.at), ms_since(it.down_since));
    let is_down = it.down_since.is_some();
    // Ruby's redis-client ignores `s_down`, and go-redis can be told to ignore `disconnected`.
    let link = if it.is_candidate { ",disconnected" } else { "" };
    let mut fields: Fields = vec![
        ("name", name),
        ("ip", host),
        ("port", port),
        ("runid", id),
        ("flags", if is_down { format!("s_down,{role}{link}") } else { role.to_owned() }),
        ("link-pending-commands", "0".into()),
        ("link-refcount", "1".into()),
        ("last-ping-sent", "0".into()),
        ("last-ok-ping-reply", down_ms.clone()),
        ("last-ping-reply", down_ms.clone()),
    ];
    fields.extend(is_down.then_some(("s-down-time", down_ms)));
    fields.push(("down-after-milliseconds", "3000".into()));
    if role != "sentinel" {
        fields.push(("info-refresh", "0".into()));
        fields.push(("role-reported", role.to_owned()));
        fields.push(("role-reported-time", ms_since(Some(it.listed_since))));
    }
    let fields = fields.into_iter().chain(more);
    Reply::Map(fields.map(|(name, value)| (Reply::bulk(name), Reply::bulk(value))).collect())
}

fn ms_since(time: Option<Instant>) -> String {
    time.map_or(0, |time| time.elapsed().as_millis()).to_string()
}
