//! Scripts and FLUSHDB in the simulator: commands that write several keys, or one key several
//! times, in one entry.
//!
//! There is one script, [`BODY`], which executes its arguments as steps. A step is `pcall COMMAND`,
//! `call COMMAND` or `error`. Only steps that always fail use `call`, so a script's effect follows
//! from its steps up to the first that is not a `pcall`.

use super::commands::{self, KEYS, Seen};
use super::world::{Broken, Step, World};
use bytes::Bytes;
use flotilla_eval::FlushStep;
use flotilla_group::leader::Work;
use flotilla_group::messages::script::seal_unrestricted;
use flotilla_protocol::command::Command;
use flotilla_topology::slot::Slot;
use tokio::sync::oneshot;

const BODY: &str = "local replies = {}
for _, step in ipairs(ARGV) do
    if step == 'error' then error('on purpose') end
    local words = {}
    for word in string.gmatch(step, '%S+') do words[#words + 1] = word end
    replies[#replies + 1] = redis[words[1]](unpack(words, 2))
end
return replies";

/// The most commands in a script.
const STEPS_MAX: usize = 4;

/// Whether the history of this seed uses scripts and FLUSHDB: two in seven do.
pub fn is_used_by(seed: u64) -> bool {
    matches!(seed % 7, 2 | 5)
}

/// Whether its namespace is colocated: half of those are.
pub fn is_colocated(seed: u64) -> bool {
    is_used_by(seed) && (seed / 7).is_multiple_of(2)
}

/// Whether many of its scripts begin with a DEL, as those that refill a cache do: half of them.
pub fn deletes_first(seed: u64) -> bool {
    seed % 7 == 5
}

/// A command and its key.
type Line = (&'static str, String);

/// The checker learns list positions from the entry, which shows only the last state of a list. So
/// a script names a list once.
fn may_follow(lines: &[Line], (key, line): &Line) -> bool {
    let is_of_list = |line: &str| line.starts_with(['L', 'R']);
    !lines.iter().any(|(other, earlier)| other == key && (is_of_list(line) || is_of_list(earlier)))
}

impl World {
    /// Runs a script or FLUSHDB in a cluster, in place of a plain command.
    pub(super) fn write_several(&mut self, cluster: usize) -> Step {
        if self.rng.chance(12) { self.flush(cluster) } else { self.script(cluster) }
    }

    /// Flushes the groups one after the other, as the router does, and sometimes fails half way.
    fn flush(&mut self, cluster: usize) -> Step {
        for group in 0..self.clusters[cluster].len() {
            let deletes = KEYS.map(|key| (key, format!("DEL {key}")));
            self.run((cluster, group), FlushStep::default().command(), "FLUSHDB", &deletes)?;
            if self.rng.chance(15) {
                break;
            }
        }
        Ok(())
    }

    fn script(&mut self, cluster: usize) -> Step {
        let keys = &KEYS[..self.profile.keys];
        let (declared, colocated) = (self.rng.pick(keys), self.profile.colocated);
        let mut lines: Vec<Line> = Vec::new();
        for _ in 0..1 + self.rng.roll(STEPS_MAX) {
            // Without colocation another key is refused, and must not reach the log.
            let is_other = self.rng.chance(if colocated { 60 } else { 10 });
            let key = if is_other { self.rng.pick(keys) } else { declared };
            let line = (key, self.profile.mixes[cluster].command(&mut self.rng, key, self.now_ms));
            if may_follow(&lines, &line) {
                lines.push(line);
            }
        }
        let mut steps: Vec<String> =
            lines.iter().map(|(_, line)| format!("pcall {line}")).collect();
        if self.rng.chance(30) {
            let bad_time = format!("call PEXPIREAT {declared} soon");
            let failing = self.rng.pick(&["error", "call FLUSHALL", bad_time.as_str()]);
            lines.truncate(self.rng.roll(lines.len() + 1));
            steps.insert(lines.len(), failing.to_owned());
        }
        lines.retain(|(key, _)| colocated || *key == declared);
        if self.profile.deletes_first && self.rng.chance(40) {
            steps.insert(0, format!("pcall DEL {declared}"));
            lines.insert(0, (declared, format!("DEL {declared}")));
        }
        let words =
            ["EVAL", BODY, "1", declared].into_iter().chain(steps.iter().map(String::as_str));
        let words = words.map(|word| Bytes::copy_from_slice(word.as_bytes()));
        let command = Command::parse(words.collect()).expect("EVAL has its arguments");
        let at = (cluster, self.group_of(cluster, Slot::of(declared.as_bytes())));
        let name = format!("EVAL {declared} [{}]", steps.join("; "));
        self.run(at, seal_unrestricted(command), &name, &lines)
    }

    /// Evaluates a command in a group. It must leave the group's keys as `lines` do in Redis.
    fn run(&mut self, at: (usize, usize), command: Command, name: &str, lines: &[Line]) -> Step {
        let clock = self.clock(at);
        let group = &mut self.clusters[at.0][at.1];
        if !group.takes_commands() {
            return Ok(());
        }
        let (ms, slots) = (group.leader.run.clock_at(clock.wall_ms).ms(), group.context.slots);
        let keys = KEYS[..self.profile.keys].iter().copied();
        let keys: Vec<&str> = keys.filter(|key| slots.contains(Slot::of(key.as_bytes()))).collect();
        let before: Vec<Seen> =
            keys.iter().map(|key| commands::inspect_key(group, key, ms)).collect();
        let (answer, reply) = oneshot::channel();
        self.submit(at, Work::Exec { commands: vec![command], answer });
        let group = &mut self.clusters[at.0][at.1];
        if let Some(observed) = group.observed.last_mut() {
            observed.with_reply(reply);
        }
        let after: Vec<Seen> =
            keys.iter().map(|key| commands::inspect_key(group, key, ms)).collect();
        self.log(|| format!("{at:?} at {ms}: {name}: {keys:?} {before:?} -> {after:?}"));
        for ((key, before), after) in keys.into_iter().zip(before).zip(after) {
            let own = lines.iter().filter(|(of, _)| *of == key);
            let want = own.fold(before, |seen, (_, line)| commands::expected(&seen, ms, key, line));
            if after != want {
                let what = format!("{name} at {ms} left {after:?} of {key}, Redis leaves {want:?}");
                return Err(Broken { invariant: "semantic", what });
            }
        }
        self.maybe_commit(at);
        Ok(())
    }
}
