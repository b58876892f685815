//! Saves the writes that a failover cut off, as JSON Lines.
//!
//! It reads a sync snapshot of each group of the returning cluster, and keeps the parts of rows
//! whose timestamps are above the home's watermarks. Rows hold state, so a value that was
//! overwritten again is not among them.

use super::clusters::{Clusters, Snapshot};
use super::rewind::Stale;
use crate::progress::Progress;
use anyhow::{Context, bail};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use flotilla_base::codec::Decoder;
use flotilla_base::time::format_time;
use flotilla_group::messages::sync::Answer;
use flotilla_group::sync::full::compare::Wanted;
use flotilla_group::sync::full::export_request::{PARTS_MAX, SourceAnswer, SourceRequest};
use flotilla_group::sync::full::import_request::SyncSnapshotMeta;
use flotilla_model::full_state::RowRange;
use flotilla_model::{Effect, Element, Type};
use flotilla_net::tls::{Tls, TlsFiles};
use flotilla_net::transport::{Class, Client, Expect, kinds};
use flotilla_topology::api::{ClusterMap, GroupInfo, Home};
use flotilla_topology::ids::{ClusterId, LogId, Role};
use flotilla_topology::slot::Slot;
use flotilla_topology::stamp::Stamp;
use serde::Serialize;
use serde_json::{Value, json};
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The longest wait for one answer of a node.
const DEADLINE: Duration = Duration::from_secs(60);
/// Numbered names that are tried when the file exists.
const NAMES_MAX: usize = 1000;

/// A finished file.
#[derive(Debug, Serialize)]
pub(super) struct Saved {
    pub(super) file: String,
    pub(super) records: u64,
}

/// Writes the file and syncs it. It has its final name only once it is complete.
pub(super) async fn save(
    clusters: &Clusters,
    snapshot: &Snapshot,
    cluster: ClusterId,
    due: &[Stale],
    path: &Path,
) -> anyhow::Result<Saved> {
    let cannot_write = || format!("cannot write {}, so nothing is discarded", path.display());
    let path = free_name(path).with_context(cannot_write)?;
    let partial = with_suffix(&path, ".partial");
    let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&partial);
    let mut out = BufWriter::new(file.with_context(cannot_write)?);
    let (progress, mut records) = (Progress::start("saving", "records"), 0);
    let source = Nodes::of(clusters, snapshot, cluster)?;
    for Stale { namespace, home, .. } in due {
        let survivor = Nodes::of(clusters, snapshot, home.cluster)?;
        let mut kept = Vec::new();
        for group in survivor.groups(namespace) {
            kept.push(survivor.cut(group, false, None).await?.2);
        }
        let had =
            |slot, stamp| kept.iter().any(|it| it.slots.contains(slot) && it.had(slot, stamp));
        for group in source.groups(namespace) {
            let write = |effect: Effect| {
                for record in records_of(namespace, &effect, &|stamp| had(effect.slot(), stamp)) {
                    writeln!(out, "{record}").with_context(cannot_write)?;
                    records += 1;
                }
                Ok(())
            };
            source.read_rows(group, *home, write).await?;
            progress.update(records, None, namespace);
        }
    }
    finish(out, &partial, &path).with_context(cannot_write)?;
    Ok(Saved { file: path.display().to_string(), records })
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// An existing file may be the only copy of what an earlier failback discarded.
pub(super) fn free_name(path: &Path) -> io::Result<PathBuf> {
    let numbered = (1..NAMES_MAX).map(|number| with_suffix(path, &format!(".{number}")));
    let free = std::iter::once(path.to_owned()).chain(numbered).find(|name| !name.exists());
    free.ok_or_else(|| io::ErrorKind::AlreadyExists.into())
}

fn finish(out: BufWriter<File>, partial: &Path, path: &Path) -> io::Result<()> {
    out.into_inner().map_err(io::IntoInnerError::into_error)?.sync_all()?;
    std::fs::rename(partial, path)?;
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    File::open(dir.unwrap_or(Path::new(".")))?.sync_all()
}

/// The nodes of one cluster.
struct Nodes<'a> {
    map: &'a ClusterMap,
    tls: Tls,
}

impl<'a> Nodes<'a> {
    fn of(clusters: &Clusters, all: &'a Snapshot, id: ClusterId) -> anyhow::Result<Nodes<'a>> {
        let (_, files) = clusters.access(id)?;
        let tls = Tls::load(&TlsFiles { ca: files.ca, cert: files.cert, key: files.key })?;
        let fenced = || format!("cluster {id}, the present home, is fenced in the returning one");
        Ok(Nodes { map: &all.statuses.get(&id).with_context(fenced)?.map, tls })
    }

    fn groups(&self, namespace: &str) -> Vec<&'a GroupInfo> {
        let info = self.map.namespaces.iter().find(|info| info.spec.name == namespace);
        self.map.groups.iter().filter(|it| Some(it.namespace) == info.map(|it| it.id)).collect()
    }

    /// Takes a sync snapshot, at the leader if it answers. With `closed_by`, only of a replica that
    /// has applied that assignment, and so has every write that the group will ever accept.
    async fn cut(
        &self,
        group: &GroupInfo,
        keep: bool,
        closed_by: Option<Home>,
    ) -> anyhow::Result<(Client, u64, SyncSnapshotMeta)> {
        let (after, peer) = (LogId::default(), ClusterId(0));
        let request = SourceRequest::Cut { group: group.id, after, keep, peer, mesh: 0 };
        let leader = group.leader.iter().map(|hint| &hint.node);
        let mut last = "it has no replica".to_owned();
        for node in leader.chain(group.replicas.iter().map(|replica| &replica.node)) {
            let Some(info) = self.map.nodes.iter().find(|it| it.name == *node && it.alive) else {
                continue;
            };
            let (cluster, name) = (self.map.cluster, Some(node.clone()));
            let expect = Expect { cluster, role: Role::Node, name };
            let client = Client::new(info.addresses.rpc.clone(), &self.tls, expect);
            match ask(&client, &request).await {
                Ok(SourceAnswer::Cut { cut, state })
                    if state.home.as_ref().map(|row| row.statement.home) >= closed_by =>
                {
                    return Ok((client, cut, state));
                }
                Ok(_) => last = format!("{node} has not applied the new home yet"),
                Err(error) => last = format!("{node}: {error}"),
            }
        }
        bail!("cannot read group {} of `{}`: {last}", group.id, self.map.name)
    }

    /// Passes on every row of a closed group.
    async fn read_rows(
        &self,
        group: &GroupInfo,
        closed_by: Home,
        mut take: impl FnMut(Effect) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let (client, cut, _) = self.cut(group, true, Some(closed_by)).await?;
        let mut next = RowRange::of_slot(group.slots.first);
        while next.slot <= group.slots.last {
            let later =
                (next.slot.0 + 1..=group.slots.last.0).map(|it| RowRange::of_slot(Slot(it)));
            let stretches = std::iter::once(next).chain(later).take(PARTS_MAX);
            let request = SourceRequest::Rows { cut, wanted: stretches.map(Wanted::all).collect() };
            let SourceAnswer::Rows(parts) = ask(&client, &request).await? else {
                bail!("unexpected response from a node: check that it runs the same version");
            };
            for body in parts.iter().flat_map(|part| &part.effects) {
                take(Effect::from_wire(&mut Decoder::shared(body))?)?;
            }
            let last = &parts.last().context("a node returned no rows")?.stretch;
            next = match last.to.clone() {
                None => RowRange::of_slot(Slot(last.slot.0 + 1)),
                from => RowRange { slot: last.slot, from, to: None },
            };
        }
        ask(&client, &SourceRequest::Drop { cut }).await.map(drop)
    }
}

async fn ask(client: &Client, request: &SourceRequest) -> anyhow::Result<SourceAnswer> {
    let bytes = client.call(Class::Bulk, kinds::FULL_STATE, request.encode(), DEADLINE).await?;
    match Answer::<SourceAnswer>::decode(&bytes)? {
        Answer::Done(answer) => Ok(answer),
        Answer::Refused { reason } => bail!(reason),
        Answer::NotLeader(_) => bail!("it is not the leader"),
    }
}

/// Text if the bytes are UTF-8, and else `{"base64": ...}`.
fn text(bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(_) => json!({ "base64": BASE64_STANDARD.encode(bytes) }),
    }
}

/// The parts of a row that the home has not `had`, one record each.
pub(super) fn records_of(
    namespace: &str,
    effect: &Effect,
    had: &dyn Fn(Stamp) -> bool,
) -> Vec<Value> {
    let mut parts: Vec<(Stamp, Value)> = Vec::new();
    match effect {
        Effect::Head { head, .. } => {
            // An overwrite of a string has a key tombstone too, which says nothing more.
            let is_set =
                head.string.register.as_ref().is_some_and(|it| it.stamp == head.floor.stamp);
            parts.extend((!is_set).then(|| (head.floor.stamp, json!({ "op": "delete" }))));
            parts.extend(element_parts(Type::String, &Bytes::new(), &head.string));
            parts.extend(head.expiry.map(|expiry| match expiry.at {
                0 => (expiry.stamp, json!({ "op": "persist" })),
                at => (expiry.stamp, json!({ "op": "expire", "expires": format_time(at) })),
            }));
        }
        Effect::Element { ty, name, element, .. } => parts = element_parts(*ty, name, element),
    }
    parts.retain(|(stamp, _)| !stamp.is_zero() && !had(*stamp));
    let complete = |(stamp, mut record): (Stamp, Value)| {
        record["namespace"] = namespace.into();
        record["key"] = text(effect.key());
        record["time"] = format_time(stamp.hlc.ms()).into();
        record["timestamp"] = stamp.to_string().into();
        record
    };
    parts.into_iter().map(complete).collect()
}

fn element_parts(ty: Type, name: &Bytes, element: &Element) -> Vec<(Stamp, Value)> {
    let entry_id = (ty == Type::Stream).then(|| flotilla_eval::stream_entry_id(name)).flatten();
    let named = |op: &str| {
        let mut record = json!({ "op": op, "type": ty.name() });
        match (ty, &entry_id) {
            (Type::String, _) => {}
            (_, Some(id)) => record["id"] = id.as_str().into(),
            (Type::Hash, _) => record["field"] = text(name),
            (Type::Set | Type::SortedSet, _) => record["member"] = text(name),
            // Hexadecimal sorts as the list does.
            (Type::List | Type::Stream, _) => {
                record["position"] =
                    name.iter().map(|it| format!("{it:02x}")).collect::<String>().into();
            }
        }
        record
    };
    let mut parts = Vec::new();
    // The other elements of a stream are its counters and the state of its consumer groups.
    if let Some(register) =
        element.register.as_ref().filter(|_| ty != Type::Stream || entry_id.is_some())
    {
        let mut record = named(if register.value.is_some() { "put" } else { "remove" });
        if let Some(value) = register.value.as_ref().filter(|_| ty != Type::Set) {
            record["value"] = value_of(ty, value);
        }
        if register.expires_ms != 0 {
            record["expires"] = format_time(register.expires_ms).into();
        }
        parts.push((register.stamp, record));
    }
    for sum in &element.sums {
        let mut record = named("increment");
        let value = element.value(flotilla_model::Floor::NONE);
        record["value"] = value.map_or(Value::Null, |value| text(&value));
        parts.push((sum.stamp, record));
    }
    parts
}

fn value_of(ty: Type, value: &Bytes) -> Value {
    match (ty, <[u8; 8]>::try_from(&value[..])) {
        (Type::SortedSet, Ok(score)) => f64::from_be_bytes(score).to_string().into(),
        (Type::Stream, _) => flotilla_eval::stream_entry_fields(value)
            .map_or_else(|| text(value), |all| all.iter().map(|it| text(it)).collect()),
        _ => text(value),
    }
}
