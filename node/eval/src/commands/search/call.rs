//! What the router asks of one group, and how the group answers.
//!
//! A call is sent as a command. The namespace's first group decides on changes of the catalog, and
//! the others adopt its copy. Each answer about an index starts with the index's definition, so
//! that the router notices groups that have missed a change.

use super::execute;
use super::hits::Hit;
use super::options::Search;
use super::words::error;
use crate::commands::shared::args::{CommandResult, Stop, no_handler};
use crate::limits::step;
use crate::notify::Class;
use crate::txn::secondary::replace_indexes;
use crate::txn::{Txn, corrupt};
use crate::versions::{self, index_contents, index_name};
use bytes::Bytes;
use flotilla_base::codec::DecodeError;
use flotilla_definitions::Update;
use flotilla_definitions::messages::{self, Kind};
use flotilla_model::Type;
use flotilla_model::index::{Catalog, Definition, INDEXES_MAX, Index};
use flotilla_model::keys::{self, RowKey};
use flotilla_protocol::acl::Rights;
use flotilla_protocol::command::{Command, Id, TABLE};
use flotilla_protocol::resp::Reply;
use flotilla_topology::slot::SlotRange;
use std::time::Instant;

/// Keys that one step of `FT.DROPINDEX ... DD` visits.
const DELETE_STEP_KEYS: usize = 1024;

/// A request to one group.
#[derive(Debug, Clone)]
pub enum Call<'a> {
    /// Adds an index. Answers OK.
    Create(&'a Definition),
    /// Drops the index with this name. Answers OK, or null if there is none.
    Drop(&'a Bytes),
    /// Answers the catalog under a new revision, for [`Call::Adopt`].
    Share,
    /// Takes over a catalog unless the group has a later one. Answers OK.
    Adopt(Bytes),
    /// Applies another cluster's changes: an [`Update`] as JSON, and the definitions that it needs.
    /// Answers OK, or null if it is outdated.
    Follow(Bytes, Vec<Bytes>),
    /// Deletes some hashes of the index with this definition, from a position on, which is empty
    /// at first. Answers the next position, or OK.
    DeleteHashes(Bytes, Bytes),
    /// Answers the names of the indexes.
    List,
    /// Answers the definition, the numbers of documents and entries, whether it is being built and
    /// how much of it is; or null.
    Info(&'a Bytes),
    /// This `FT.SEARCH` for a user with these rights. Answers the definition, the number of matches
    /// and the first hits; or the definition alone while the index is being built; or null.
    Search(&'a Command, Bytes),
}

impl Call<'_> {
    /// Whether a group's command is a [`Call::Create`].
    pub fn is_create(command: &Command) -> bool {
        command.spec.id == Id::FtCreate && command.args.get(1).is_some_and(|it| it == "create")
    }

    /// The command that a group executes. Only `FT.DROPINDEX` writes keys, which a cluster that is
    /// not the namespace's home refuses.
    pub fn command(self) -> Command {
        let (id, args): (Id, Vec<Bytes>) = match self {
            Call::Create(definition) => (Id::FtCreate, vec!["create".into(), definition.to_wire()]),
            Call::Drop(name) => (Id::FtCreate, vec!["drop".into(), name.clone()]),
            Call::Share => (Id::FtCreate, vec!["share".into()]),
            Call::Adopt(catalog) => (Id::FtCreate, vec!["adopt".into(), catalog]),
            Call::Follow(update, bodies) => {
                (Id::FtCreate, [vec!["follow".into(), update], bodies].concat())
            }
            Call::DeleteHashes(definition, from) => (Id::FtDropIndex, vec![definition, from]),
            Call::List => (Id::FtList, Vec::new()),
            Call::Info(name) => (Id::FtInfo, vec![name.clone()]),
            Call::Search(command, rights) => {
                (Id::FtSearch, [&command.args[1..], &[rights]].concat())
            }
        };
        let spec = &TABLE[id as usize];
        let name = Bytes::from_static(spec.name.as_bytes());
        Command { spec, args: std::iter::once(name).chain(args).collect() }
    }
}

/// Executes a [`Call`].
pub(crate) fn dispatch(txn: &mut Txn<'_>, command: &Command) -> CommandResult {
    let catalog = txn.view.catalog()?;
    match (command.spec.id, &command.args[1..]) {
        (Id::FtCreate, [call, definition]) if call == "create" => {
            create(txn, &catalog, decoded(Definition::from_wire(definition))?)
        }
        (Id::FtCreate, [call, name]) if call == "drop" => {
            if catalog.find(name).is_none() {
                return Ok(Reply::Null);
            }
            let mut new = revised(txn, &catalog);
            new.indexes.retain(|index| index.definition.name != *name);
            change(txn, &catalog, &new)
        }
        (Id::FtCreate, [call, update, bodies @ ..]) if call == "follow" => {
            let update = messages::decode(update).map_err(|cause| Stop::Reply(error(cause)))?;
            follow(txn, &catalog, &update, bodies)
        }
        (Id::FtCreate, [call]) if call == "share" => {
            let new = revised(txn, &catalog);
            replace_indexes(txn, &new)?;
            Ok(Reply::Bulk(new.encode()))
        }
        (Id::FtCreate, [call, new]) if call == "adopt" => match decoded(Catalog::decode(new))? {
            new if new.revision > catalog.revision => adopt(txn, &new),
            _ => Ok(Reply::Ok),
        },
        (Id::FtDropIndex, [definition, from]) => {
            delete_hashes(txn, &decoded(Definition::from_wire(definition))?, from.clone())
        }
        (Id::FtList, []) => {
            Ok(Reply::bulks(catalog.indexes.iter().map(|index| index.definition.name.clone())))
        }
        (Id::FtInfo, [name]) => catalog.find(name).map_or(Ok(Reply::Null), |it| info(txn, it)),
        (Id::FtSearch, [name, _, .., rights]) => {
            let Some(index) = catalog.find(name) else { return Ok(Reply::Null) };
            let args = command.args[..command.args.len() - 1].to_vec();
            search(txn, index, &Command { spec: command.spec, args }, rights)
        }
        _ => Err(no_handler(command)),
    }
}

fn decoded<T>(result: Result<T, DecodeError>) -> Result<T, Stop> {
    result.map_err(|cause| Stop::Reply(error(format!("an index call cannot be read: {cause}"))))
}

/// The catalog under its next revision. That follows the clock, so that it also rises above the
/// revisions that other groups have of a history which this one lost in a forced recovery.
fn revised(txn: &Txn<'_>, catalog: &Catalog) -> Catalog {
    let revision = catalog.revision.saturating_add(1).max(txn.context.now_ms);
    Catalog { revision, indexes: catalog.indexes.clone() }
}

fn create(txn: &mut Txn<'_>, catalog: &Catalog, definition: Definition) -> CommandResult {
    if catalog.find(&definition.name).is_some() {
        // Client libraries match on this text of Redis.
        return Ok(Reply::error("Index already exists"));
    }
    let Some(id) = catalog.free_id() else {
        return Ok(too_many());
    };
    let mut new = revised(txn, catalog);
    new.indexes.push(Index { id, definition });
    change(txn, catalog, &new)
}

fn too_many() -> Reply {
    error(format!("a namespace may have at most {INDEXES_MAX} indexes"))
}

/// Makes a client's change, and records it for other clusters.
fn change(txn: &mut Txn<'_>, old: &Catalog, new: &Catalog) -> CommandResult {
    if versions::are_kept(txn.policy, &txn.context) {
        let mut ledger = versions::read(&txn.view, Kind::Index)?;
        ledger.record_own(&index_contents(old), &index_contents(new), txn.context.now_ms);
        versions::write(&mut txn.view, Kind::Index, &ledger);
    }
    adopt(txn, new)
}

fn follow(txn: &mut Txn<'_>, old: &Catalog, update: &Update, bodies: &[Bytes]) -> CommandResult {
    let mut ledger = versions::read(&txn.view, Kind::Index)?;
    if !versions::are_kept(txn.policy, &txn.context) || !ledger.apply(&index_contents(old), update)
    {
        return Ok(Reply::Null);
    }
    let mut new = revised(txn, old);
    for change in update.changes.iter().filter(|change| change.changes_value()) {
        new.indexes.retain(|index| index_name(&index.definition) != change.name);
    }
    for body in bodies {
        let Some(id) = new.free_id() else { return Ok(too_many()) };
        new.indexes.push(Index { id, definition: decoded(Definition::from_wire(body))? });
    }
    versions::write(&mut txn.view, Kind::Index, &ledger);
    adopt(txn, &new)
}

/// Replaces the catalog, and starts to build the newest index: a small one is complete at once.
fn adopt(txn: &mut Txn<'_>, new: &Catalog) -> CommandResult {
    replace_indexes(txn, new)?;
    if let Some(index) = new.indexes.last()
        && let Some(from) = txn.index_state(index.id)?.building
    {
        txn.build_step(index, from)?;
    }
    Ok(Reply::Ok)
}

fn delete_hashes(txn: &mut Txn<'_>, definition: &Definition, from: Bytes) -> CommandResult {
    let heads = keys::of_slots(keys::HEAD, txn.context.slots);
    let rest = txn.view.scan(from.max(heads.start)..heads.end, false);
    let (rows, next) = step(rest, DELETE_STEP_KEYS)?;
    for (row, value) in rows {
        if txn.wrote() && txn.is_step_full() {
            return Ok(Reply::Bulk(row));
        }
        let RowKey::Head { slot, key } = keys::decode(&row).map_err(corrupt)? else { continue };
        if definition.covers(&key) {
            let key = txn.open(key, slot, Some(txn.read_head(&value)?))?;
            if key.ty == Some(Type::Hash) {
                txn.notify(Class::GENERIC, "del", &key.name);
                txn.delete(key);
                txn.update_indexes()?;
            }
        }
    }
    Ok(next.map_or(Reply::Ok, Reply::Bulk))
}

fn info(txn: &Txn<'_>, index: &Index) -> CommandResult {
    let state = txn.index_state(index.id)?;
    let built = state.building.as_ref().map_or(1.0, |row| share_before(row, txn.context.slots));
    Ok(Reply::Array(vec![
        Reply::Bulk(index.definition.to_wire()),
        Reply::Int(state.documents as i64),
        Reply::Int(state.entries as i64),
        Reply::Bool(state.building.is_some()),
        Reply::Double(built),
    ]))
}

/// The share of a group's slots that lie before a key metadata row.
fn share_before(row: &[u8], slots: SlotRange) -> f64 {
    let Ok(RowKey::Head { slot, .. }) = keys::decode(row) else { return 0.0 };
    f64::from(slot.0.saturating_sub(slots.first.0)) / f64::from(slots.last.0 - slots.first.0 + 1)
}

fn search(txn: &Txn<'_>, index: &Index, command: &Command, rights: &Bytes) -> CommandResult {
    let search = Search::parse(&command.args[1..]).map_err(Stop::Reply)?;
    let state = txn.index_state(index.id)?;
    let mut answer = vec![Reply::Bulk(index.definition.to_wire())];
    if state.building.is_some() {
        return Ok(Reply::Array(answer));
    }
    let rights = (!rights.is_empty()).then(|| decoded(Rights::from_wire(rights))).transpose()?;
    let rights = rights.filter(|it| !it.may_read_prefixes(command, &index.definition.prefixes));
    let may_read = rights.map(|rights| move |key: &Bytes| rights.check_read(command, key).is_ok());
    let may_read = may_read.as_ref().map(|may_read| may_read as &dyn Fn(&Bytes) -> bool);
    // The index rows of a partly installed hash cannot tell whether it matches.
    for install in crate::large_writes::installs(&txn.view) {
        let install = install?;
        if install.staged.ty == Type::Hash
            && index.definition.covers(&install.key)
            && may_read.is_none_or(|may_read| may_read(&install.key))
        {
            return Err(Stop::Io(txn.postpone()));
        }
    }
    let deadline = search.time_limit().map(|limit| Instant::now() + limit);
    let is_late = || deadline.is_some_and(|deadline| Instant::now() >= deadline);
    let (total, hits) = execute::search(txn, (index, &state), &search, may_read, &is_late)?;
    let hits = Reply::Array(hits.into_iter().map(Hit::into_reply).collect());
    answer.extend([Reply::Int(total as i64), hits]);
    Ok(Reply::Array(answer))
}
