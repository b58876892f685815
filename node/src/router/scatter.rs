//! Scatter-gather: splits a batch of commands by group and reassembles the replies.

use crate::router::cross_slot;
use crate::server::{ClientPort, SessionView, unknown_outcome};
use bytes::Bytes;
use flotilla_eval::colocation::{check_all_keys, may_use_together, uses_all_keys};
use flotilla_protocol::command::{Command, Split};
use flotilla_protocol::resp::{COMMAND_REPLY_BYTES_MAX, Reply};
use flotilla_topology::api::{ClusterMap, GroupInfo};
use flotilla_topology::ids::{GroupId, NamespaceId};
use flotilla_topology::slot::Slot;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A command or transaction without keys is executed by the group of this slot.
pub(super) const KEYLESS_SLOT: Slot = Slot(0);

/// One group's part of a command.
pub struct Part<C = Command> {
    /// The command's index in the batch.
    pub index: usize,
    /// For a split command, the positions of this part's keys among all its keys.
    pub keys: Vec<usize>,
    writes: bool,
    /// For a split command that returns values, the total size of its parts' replies so far.
    reply_bytes: Option<Arc<AtomicUsize>>,
    command: C,
}

impl Part {
    /// Takes the command out.
    pub fn split(self) -> (Part<()>, Command) {
        let Part { index, keys, writes, reply_bytes, command } = self;
        (Part { index, keys, writes, reply_bytes, command: () }, command)
    }

    fn new(index: usize, keys: Vec<usize>, command: Command) -> Part {
        Part { index, keys, writes: command.spec.is_write(), reply_bytes: None, command }
    }
}

impl Part<()> {
    /// Puts the command back.
    pub fn join(self, command: Command) -> Part {
        let Part { index, keys, writes, reply_bytes, command: () } = self;
        Part { index, keys, writes, reply_bytes, command }
    }

    /// Returns this part's reply, or an error if the parts together exceed the reply limit.
    pub fn within_reply_limit(&self, reply: Reply) -> Reply {
        let Some(bytes) = &self.reply_bytes else { return reply };
        let size = reply.size();
        let total = bytes.fetch_add(size, Ordering::Relaxed) + size;
        if total <= COMMAND_REPLY_BYTES_MAX { reply } else { Reply::too_large() }
    }
}

/// One group's commands in one stage.
#[derive(Default)]
pub struct Work {
    /// The parts, in command order.
    pub parts: Vec<Part>,
    /// Includes a write that wakes no blocked client. A client woken by another group may expect to
    /// see that write.
    writes: bool,
}

/// How the parts of a command become one reply.
enum Merge {
    /// There is one part.
    Whole,
    /// Values in the order of the keys.
    Values(Vec<Reply>),
    /// The sum of the parts.
    Count(i64),
    /// OK once all parts are.
    Ok,
}

/// A command of the batch, and its reply so far.
struct PlannedCommand {
    merge: Merge,
    reply: Option<Reply>,
    /// Some part may have been applied.
    wrote: bool,
    /// The command, except while a group executes it. It is kept so that a postponed read can be
    /// executed again.
    command: Option<Command>,
}

/// A batch of commands, split by group.
pub struct Plan {
    /// The commands by stage and group.
    work: BTreeMap<(usize, GroupId), Work>,
    last_stage: usize,
    commands: Vec<PlannedCommand>,
}

impl Plan {
    /// Creates an empty plan for a batch of this many commands.
    pub fn new(commands: usize) -> Plan {
        let asked =
            |_| PlannedCommand { merge: Merge::Whole, reply: None, wrote: false, command: None };
        let commands = (0..commands).map(asked).collect();
        Plan { work: BTreeMap::new(), last_stage: 0, commands }
    }

    /// Sets the reply to a command that is not sent to any group.
    pub fn answer(&mut self, index: usize, reply: Reply) {
        self.commands[index].reply = Some(reply);
    }

    /// Gives the command `index` to the groups of its keys. The error is its reply.
    pub fn add(
        &mut self,
        map: &ClusterMap,
        session: SessionView,
        index: usize,
        command: Command,
    ) -> Result<(), Reply> {
        let sole_group = self.split(map, session, index, &command);
        match sole_group {
            Ok(Some(group)) => self.push(group, Part::new(index, Vec::new(), command)),
            Ok(None) | Err(_) => self.keep(index, command),
        }
        sole_group.map(drop)
    }

    /// Keeps a command that no group takes whole, for [`Plan::into_commands`].
    pub fn keep(&mut self, index: usize, command: Command) {
        self.commands[index].command = Some(command);
    }

    /// Gives each group its part of a command, or returns the group that takes all of it.
    fn split(
        &mut self,
        map: &ClusterMap,
        session: SessionView,
        index: usize,
        command: &Command,
    ) -> Result<Option<GroupId>, Reply> {
        let routing = map.routing(session.namespace);
        let mut slots = command.keys().map(|key| routing.slot(key));
        let first = slots.next().unwrap_or(KEYLESS_SLOT);
        if slots.all(|slot| slot == first) {
            return group_of(map, session.namespace, first).map(Some);
        }
        if command.spec.split == Split::No {
            return place(map, session, command.keys()).map(|(group, _)| Some(group));
        }
        if session.door == ClientPort::Cluster {
            return Err(cross_slot(session.door));
        }
        // Check the size before splitting. Otherwise small parts would be written while a large one
        // is refused.
        if let Some(refused) = flotilla_eval::too_large(command) {
            return Err(refused);
        }
        let slots: Vec<Slot> = command.keys().map(|key| routing.slot(key)).collect();
        let mut keys: BTreeMap<GroupId, Vec<usize>> = BTreeMap::new();
        for (position, slot) in slots.iter().enumerate() {
            keys.entry(group_of(map, session.namespace, *slot)?).or_default().push(position);
        }
        self.commands[index].merge = match command.spec.split {
            Split::Values => Merge::Values(vec![Reply::Null; slots.len()]),
            Split::Count => Merge::Count(0),
            Split::Pairs | Split::No => Merge::Ok,
        };
        let reply_bytes = (command.spec.split == Split::Values).then(Arc::default);
        for (group, keys) in keys {
            let command = part_of(command, &keys);
            let part = Part::new(index, keys, command);
            self.push(group, Part { reply_bytes: reply_bytes.clone(), ..part });
        }
        Ok(None)
    }

    fn push(&mut self, group: GroupId, part: Part) {
        let wakes = part.command.spec.may_wake();
        let alone = self.last_stage == 0 && !wakes;
        let stage = if alone { 0 } else { self.stage_of(group, wakes) };
        let work = self.work.entry((stage, group)).or_default();
        work.writes |= part.command.spec.is_write() && !wakes;
        work.parts.push(part);
    }

    /// The stage of the group's next command. Stages execute sequentially. A command that may wake
    /// a blocked client goes in a stage after earlier writes to other groups, so that the client
    /// sees them.
    fn stage_of(&mut self, group: GroupId, wakes: bool) -> usize {
        let earliest_stage = |(&(stage, other), work): (&(usize, GroupId), &Work)| match other {
            other if other == group => stage,
            _ if wakes && work.writes => stage + 1,
            _ => 0,
        };
        let stage = self.work.iter().map(earliest_stage).max().unwrap_or(0);
        self.last_stage = self.last_stage.max(stage);
        stage
    }

    pub(super) fn has_several_stages(&self) -> bool {
        self.last_stage > 0
    }

    /// Takes the next stage, whose groups execute in parallel. Empty if none is left.
    pub fn next_stage(&mut self) -> BTreeMap<(usize, GroupId), Work> {
        let first = self.work.first_key_value().map_or(0, |((stage, _), _)| *stage);
        let later = match first < self.last_stage {
            true => self.work.split_off(&(first + 1, GroupId(0))),
            false => BTreeMap::new(),
        };
        std::mem::replace(&mut self.work, later)
    }

    /// Gives this reply to the parts of all stages that have not been taken.
    pub(super) fn refuse_rest(&mut self, refusal: &Reply) {
        let parts = std::mem::take(&mut self.work).into_values().flat_map(|work| work.parts);
        self.collect(parts.map(|part| (part, refusal.clone())).collect());
    }

    /// Merges the parts' replies into those of their commands.
    pub fn collect(&mut self, answers: Vec<(Part, Reply)>) {
        for (part, reply) in answers {
            let PlannedCommand { merge, reply: merged, wrote, command } =
                &mut self.commands[part.index];
            command.get_or_insert(part.command);
            *wrote |= part.writes && reply.may_have_written();
            // The first error wins. Parts that were applied are not rolled back.
            if merged.as_ref().is_some_and(Reply::is_error) {
                continue;
            }
            match (merge, reply) {
                (Merge::Whole, reply) | (_, reply @ Reply::Error(_)) => *merged = Some(reply),
                (Merge::Values(values), Reply::Array(found)) => {
                    for (position, value) in part.keys.into_iter().zip(found) {
                        values[position] = value;
                    }
                }
                (Merge::Count(sum), Reply::Int(count)) => *sum += count,
                (Merge::Ok, _) => {}
                (_, reply) => {
                    let line = format!("ERR a part of this command answered {reply:?}");
                    *merged = Some(Reply::error(line));
                }
            }
        }
    }

    /// One reply for each command.
    pub fn replies(&mut self) -> Vec<Reply> {
        self.commands.iter_mut().map(PlannedCommand::reply).collect()
    }

    /// All commands in their order, once every part has been collected.
    pub fn into_commands(self) -> Vec<Command> {
        self.commands.into_iter().filter_map(|asked| asked.command).collect()
    }
}

impl PlannedCommand {
    fn reply(&mut self) -> Reply {
        match (self.reply.take(), std::mem::replace(&mut self.merge, Merge::Whole)) {
            // A plain error would mean "not applied", but the command was partly applied.
            (Some(reply), _) if self.wrote && !reply.may_have_written() => unknown_outcome(
                "UNKNOWN outcome: some keys were written, or may have been, and those of another \
                 group were not: read before you retry it; with --wait-regions, \
                 trust that read only if WAITDC 1 1000 then returns 1 or more",
            ),
            (Some(reply), _) => reply,
            (None, Merge::Whole) => Reply::error("ERR this command was not executed"),
            (None, Merge::Values(values)) => Reply::Array(values),
            (None, Merge::Count(sum)) => Reply::Int(sum),
            (None, Merge::Ok) => Reply::Ok,
        }
    }
}

/// The command restricted to some of its keys and their arguments.
fn part_of(command: &Command, keys: &[usize]) -> Command {
    let first = usize::from(command.spec.keys.first);
    let step = usize::from(command.spec.keys.step.max(1));
    let mut args: Vec<Bytes> = command.args[..first].to_vec();
    for key in keys {
        let at = first + key * step;
        args.extend_from_slice(&command.args[at..at + step]);
    }
    Command { spec: command.spec, args }
}

/// The group that owns a slot of a namespace. The map lists a namespace's groups together, by slot.
/// Until a split, it also lists the namespaces in order, so one binary search finds the group.
pub(super) fn owner(
    map: &ClusterMap,
    namespace: NamespaceId,
    slot: Slot,
) -> Result<&GroupInfo, Reply> {
    search(&map.groups, namespace, slot)
        .or_else(|| search(groups_in(&map.groups, namespace), namespace, slot))
        .ok_or_else(|| {
            Reply::error("TRYAGAIN no group owns this slot yet, or the namespace is gone")
        })
}

/// A binary search. Among groups that are out of order it may find none, but never a wrong one.
#[inline]
fn search(groups: &[GroupInfo], namespace: NamespaceId, slot: Slot) -> Option<&GroupInfo> {
    let before = |group: &GroupInfo| (group.namespace, group.slots.last) < (namespace, slot);
    groups
        .get(groups.partition_point(before))
        .filter(|group| group.namespace == namespace && group.slots.contains(slot))
}

/// The groups of a namespace. This skips whole namespaces from the end, where a split adds groups.
fn groups_in(mut groups: &[GroupInfo], namespace: NamespaceId) -> &[GroupInfo] {
    while let Some((last, before)) = groups.split_last() {
        let first = match last.slots.first {
            Slot(0) => before.len(),
            _ => before.partition_point(|group| group.namespace != last.namespace),
        };
        if last.namespace == namespace {
            return &groups[first..];
        }
        groups = &groups[..first];
    }
    groups
}

/// The id of the group that owns a slot of a namespace.
pub fn group_of(map: &ClusterMap, namespace: NamespaceId, slot: Slot) -> Result<GroupId, Reply> {
    owner(map, namespace, slot).map(|group| group.id)
}

/// The group of all these keys and the slot of the first, if they may be used together: see
/// [`may_use_together`]. The cluster port always requires one slot, as Redis Cluster does.
pub fn place<'k>(
    map: &ClusterMap,
    session: SessionView,
    keys: impl Iterator<Item = &'k Bytes>,
) -> Result<(GroupId, Slot), Reply> {
    let routing = map.routing(session.namespace);
    let mut slots = keys.map(|key| routing.slot(key));
    let first = slots.next().unwrap_or(KEYLESS_SLOT);
    let group = owner(map, session.namespace, first)?;
    // Most commands have one key, and need no policy.
    if let Some(other) = slots.find(|slot| *slot != first) {
        let (policy, synced) = (map.policy(session.namespace), is_synced(map, session.namespace));
        let all = [first, other].into_iter().chain(slots);
        if session.door == ClientPort::Cluster
            || !may_use_together(&policy, synced, group.slots, all)
        {
            return Err(if routing.is_key() { cross_slot(session.door) } else { cross_prefix() });
        }
    }
    Ok((group.id, first))
}

/// Refuses a transaction's command on all keys, unless one group can execute it.
pub(super) fn check_keyless(
    map: &ClusterMap,
    namespace: NamespaceId,
    command: &Command,
) -> Result<(), Reply> {
    if !uses_all_keys(command) {
        return Ok(());
    }
    let slots = owner(map, namespace, KEYLESS_SLOT)?.slots;
    check_all_keys(&map.policy(namespace), is_synced(map, namespace), slots, command)
}

fn cross_prefix() -> Reply {
    Reply::error(
        "CROSSSLOT Keys in request don't hash to the same slot: give them one routing prefix",
    )
}

fn is_synced(map: &ClusterMap, namespace: NamespaceId) -> bool {
    map.namespace(namespace).is_some_and(|known| known.spec.synced)
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_protocol::resp::Protocol;
    use flotilla_topology::api::{NamespaceInfo, NamespaceSpec};
    use flotilla_topology::ids::ClusterId;
    use flotilla_topology::slot::{SLOT_COUNT, SlotRange};

    /// Namespace 1 is synced, namespace 2 is not; both have two groups.
    fn map() -> ClusterMap {
        let namespace = |id, synced| NamespaceInfo {
            id: NamespaceId(id),
            spec: NamespaceSpec { name: format!("n{id}"), partitions: 2, replicas: 1, synced },
            switched: false,
            options: Default::default(),
        };
        let group = |id: u32| GroupInfo {
            former: Vec::new(),
            id: GroupId(id),
            namespace: NamespaceId(id.div_ceil(2)),
            slots: SlotRange::partition((id + 1) % 2, 2),
            birth: vec![],
            replicas: vec![],
            learners: vec![],
            preferred_leader: String::new(),
            leader: None,
        };
        ClusterMap {
            namespaces: vec![namespace(1, true), namespace(2, false)],
            groups: (1..=4).map(group).collect(),
            ..ClusterMap::new(ClusterId(1), "east")
        }
    }

    fn session(namespace: u32, door: ClientPort) -> SessionView {
        SessionView {
            client: 1,
            namespace: NamespaceId(namespace),
            door,
            readonly: false,
            protocol: Protocol::Resp2,
            reply_bytes_max: 1 << 20,
        }
    }

    fn placed(namespace: u32, door: ClientPort, keys: &[&'static str]) -> Result<u32, String> {
        let session = session(namespace, door);
        let keys: Vec<Bytes> = keys.iter().map(|key| Bytes::from_static(key.as_bytes())).collect();
        match place(&map(), session, keys.iter()) {
            Ok((group, _)) => Ok(group.0),
            Err(Reply::Error(line)) => Err(String::from_utf8_lossy(&line).into_owned()),
            Err(other) => panic!("not an error: {other:?}"),
        }
    }

    #[test]
    fn every_slot_is_found_where_the_map_says() {
        let map = map();
        for slot in (0..SLOT_COUNT).map(Slot) {
            for namespace in [1, 2].map(NamespaceId) {
                let owns =
                    |info: &&GroupInfo| info.namespace == namespace && info.slots.contains(slot);
                let owner = map.groups.iter().find(owns).map(|info| info.id);
                assert_eq!(group_of(&map, namespace, slot).ok(), owner);
            }
            for nowhere in [0, 3].map(NamespaceId) {
                assert!(group_of(&map, nowhere, slot).is_err());
            }
        }
    }

    #[test]
    fn a_transaction_stays_in_a_group_and_in_a_synced_namespace_in_a_slot() {
        // Slots 15495, 3300 and 7365: with two groups, `b` and `c` share one.
        let [high, low, lower] = ["a", "b", "c"];
        assert_eq!(Slot::of(lower.as_bytes()), Slot(7365));
        let (plain, cluster) = (ClientPort::Plain, ClientPort::Cluster);
        assert_eq!(placed(2, plain, &[low, lower, low]), Ok(3));
        assert_eq!(placed(2, plain, &[high]), Ok(4));
        assert_eq!(placed(1, plain, &["{b}x", "{b}y", low]), Ok(1));
        let remedy =
            "CROSSSLOT Keys in request don't hash to the same slot: give them one {hash tag}";
        for refused in [
            placed(2, plain, &[low, high]),
            placed(1, plain, &[low, lower]),
            placed(1, plain, &[low, high]),
        ] {
            assert_eq!(refused.unwrap_err(), remedy);
        }
        let redis = "CROSSSLOT Keys in request don't hash to the same slot";
        assert_eq!(placed(2, cluster, &[low, lower]).unwrap_err(), redis);
        assert!(placed(9, plain, &[low]).unwrap_err().starts_with("TRYAGAIN no group"));
    }

    #[test]
    fn a_colocated_namespace_takes_any_keys_on_the_plain_port_only() {
        let mut map = map();
        map.groups.remove(1);
        map.groups[0].slots = SlotRange::ALL;
        let keys = flotilla_group::testing::words("a b c");
        let placed = |map: &ClusterMap, door| place(map, session(1, door), keys.iter()).is_ok();
        assert!(!placed(&map, ClientPort::Plain), "a peer may have several groups");
        map.namespaces[0].options.colocated = true;
        assert!(placed(&map, ClientPort::Plain) && !placed(&map, ClientPort::Cluster));
    }

    #[test]
    fn keyless_commands_go_to_the_group_of_slot_0() {
        assert_eq!(placed(1, ClientPort::Plain, &[]), Ok(1));
        assert_eq!(placed(2, ClientPort::Cluster, &[]), Ok(3));
    }

    /// Keys `b` and `c` share a group, and `a` is in the other.
    #[test]
    fn a_woken_client_sees_earlier_writes_to_other_groups() {
        let stages = |lines: &[&str]| {
            let mut plan = Plan::new(lines.len());
            for (index, line) in lines.iter().enumerate() {
                let args = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes()));
                let command = Command::parse(args.collect()).expect("a command");
                plan.add(&map(), session(2, ClientPort::Plain), index, command).expect("a group");
            }
            let indexes = |work: Work| work.parts.into_iter().map(|part| part.index);
            let next = || Some(plan.next_stage()).filter(|stage| !stage.is_empty());
            std::iter::from_fn(next)
                .map(|stage| stage.into_values().flat_map(indexes).collect::<Vec<_>>())
                .collect::<Vec<_>>()
        };
        assert_eq!(stages(&["SET a 1", "LPUSH b 1"]), [[0], [1]]);
        assert_eq!(stages(&["SET b 1", "LPUSH c 1"]), [[0, 1]], "one group keeps their order");
        assert_eq!(stages(&["LPUSH a 1", "LPUSH b 1", "SET a 1"]), [[1, 0, 2]]);
        assert_eq!(stages(&["GET a", "ZADD b 1 x"]), [[1, 0]], "nothing was written");
        // A producer's SET and LPUSH pairs take two stages, however many there are.
        let pairs = ["SET a 1", "LPUSH b 1", "SET a 2", "LPUSH b 2", "SET a 3", "LPUSH b 3"];
        assert_eq!(stages(&pairs), [[0, 2, 4], [1, 3, 5]]);
        // Commands that follow a push in the same group stay after it.
        assert_eq!(
            stages(&["SET a 1", "LPUSH b 1", "SET c 1", "ZADD a 1 x"]),
            [vec![0], vec![1, 2], vec![3]]
        );
        assert_eq!(stages(&["MSET a 1 b 1", "RENAME b c"]), [vec![0, 0], vec![1]]);
    }

    #[test]
    fn a_command_that_is_not_split_goes_where_a_transaction_of_it_would() {
        let [high, low, lower] = ["a", "b", "c"];
        let planned = |namespace, door, words: &[&'static str]| {
            let args = words.iter().map(|word| Bytes::from_static(word.as_bytes())).collect();
            let mut plan = Plan::new(1);
            let command = Command::parse(args).expect("a command");
            let refused = plan.add(&map(), session(namespace, door), 0, command).is_err();
            let groups: Vec<u32> = plan.work.keys().map(|(_, group)| group.0).collect();
            assert_eq!(refused, groups.is_empty());
            groups
        };
        let (plain, cluster, nobody) = (ClientPort::Plain, ClientPort::Cluster, Vec::<u32>::new());
        assert_eq!(planned(2, plain, &["RENAME", low, lower]), [3]);
        assert_eq!(planned(2, plain, &["RENAME", low, high]), nobody);
        assert_eq!(planned(2, cluster, &["RENAME", low, lower]), nobody);
        assert_eq!(planned(1, plain, &["RENAME", low, lower]), nobody, "synced");
        assert_eq!(planned(1, plain, &["RENAME", "{b}x", low]), [1]);
        assert_eq!(planned(1, plain, &["MGET", low, lower, high]), [1, 2], "split");
        assert_eq!(planned(1, cluster, &["MGET", low, lower]), nobody);
    }

    #[test]
    fn a_command_that_is_too_large_is_refused_before_any_group_has_a_part_of_it() {
        let half = "v".repeat(11 << 20);
        let refused = |words: &[&str]| {
            let args = words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
            let mut plan = Plan::new(1);
            let command = Command::parse(args).expect("a command");
            let refused = plan.add(&map(), session(2, ClientPort::Plain), 0, command).is_err();
            assert_eq!(refused, plan.work.is_empty());
            refused
        };
        assert!(refused(&["MSET", "a", "x", "b", &half, "c", &half]));
        assert!(refused(&["MSET", "a", &half, "b", &half]), "wherever its keys are");
        assert!(!refused(&["MSET", "a", "x", "b", &half]));
        assert!(!refused(&["MGET", "a", "b", &half, &half]), "MGET writes nothing");
    }

    #[test]
    fn whole_split_and_refused_commands_are_all_given_back_in_order() {
        let commands =
            ["GET a", "MGET a b", "LCS a b", "GET b"].map(flotilla_group::testing::command);
        let mut plan = Plan::new(commands.len());
        for (index, command) in commands.iter().enumerate() {
            let added = plan.add(&map(), session(2, ClientPort::Plain), index, command.clone());
            assert_eq!(added.is_err(), index == 2);
        }
        let parts = plan.next_stage().into_values().flat_map(|work| work.parts);
        plan.collect(parts.map(|part| (part, Reply::too_large())).collect());
        assert_eq!(plan.into_commands(), commands);
    }

    #[test]
    fn a_partly_applied_write_has_an_unknown_outcome() {
        let [one, another] = ["a", "b"];
        let merged = |line: &str, replies: [&str; 2]| {
            let args = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes()));
            let mut plan = Plan::new(1);
            let command = Command::parse(args.collect()).expect("a command");
            plan.add(&map(), session(2, ClientPort::Plain), 0, command).expect("groups");
            let parts = plan.next_stage().into_values().flat_map(|work| work.parts);
            let replies = replies.map(|line| match line {
                "OK" => Reply::Ok,
                line => Reply::error(line.to_owned()),
            });
            let answers = parts.zip(replies).collect();
            plan.collect(answers);
            match plan.replies().pop() {
                Some(Reply::Error(line)) => String::from_utf8_lossy(&line).into_owned(),
                other => format!("{other:?}"),
            }
        };
        let set = format!("MSET {one} 1 {another} 1");
        let (again, unknown) = ("TRYAGAIN not applied", "UNKNOWN outcome");
        let too_much = "ERR not executed: the replies before it take too many bytes";
        assert_eq!(merged(&set, ["OK", "OK"]), "Some(Ok)");
        assert_eq!(merged(&set, [again, again]), again);
        assert_eq!(merged(&set, [too_much, again]), too_much);
        let refused = "ERR a command may write 1 byte";
        assert_eq!(merged(&set, [refused, refused]), refused);
        for mixed in [
            ["OK", again],
            [again, "OK"],
            [unknown, again],
            [again, unknown],
            [too_much, "OK"],
            ["OK", refused],
            [refused, unknown],
        ] {
            assert!(merged(&set, mixed).starts_with(unknown), "{mixed:?}");
        }
        assert_eq!(merged(&format!("EXISTS {one} {another}"), [again, again]), again);
    }
}
