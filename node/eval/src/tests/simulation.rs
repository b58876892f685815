//! Convergence simulation. Clusters of one to three groups run random commands and exchange their
//! effects, with duplicates and with streams randomly interleaved. All clusters must converge, and
//! at every step a command must behave as it does in an unsynced namespace, which is itself checked
//! against Redis. Some groups start unsynced and enable sync midway; they then send their full
//! state first.

use super::hyperloglog_merges;
use super::redis::Rng;
use super::world::World;
use flotilla_model::Effect;
use flotilla_topology::slot::{Slot, SlotRange};

/// The default number of histories; `FLOTILLA_MERGE_SEEDS` overrides it.
const SEEDS: u64 = 1500;
const STEPS: usize = 90;
const KEYS: [&str; 3] = ["a", "b", "c"];
const FIELDS: [&str; 2] = ["f", "g"];

struct Group {
    world: World,
    slots: SlotRange,
    /// The effects of each entry that originated here.
    log: Vec<Vec<Effect>>,
    /// The number of entries merged, per cluster and source group.
    cursors: Vec<Vec<usize>>,
}

struct Simulation {
    rng: Rng,
    clusters: Vec<Vec<Group>>,
    skew: Vec<u64>,
    now: u64,
    history: Vec<String>,
    /// Whether the commands are about HyperLogLogs.
    hyperloglogs: bool,
}

impl Simulation {
    fn new(seed: u64) -> Simulation {
        let mut rng = Rng::new(seed);
        let count = 2 + rng.roll(2);
        let groups: Vec<u32> = (0..count).map(|_| 1 + rng.roll(3) as u32).collect();
        let born_synced: Vec<bool> = (0..count).map(|_| rng.roll(3) > 0).collect();
        let group = |cluster: usize, index: u32, flight_max: usize| {
            let mut world = World::new(cluster as u8 + 1, born_synced[cluster]);
            world.flight_max = flight_max;
            let slots = SlotRange::partition(index, groups[cluster]);
            let cursors = groups.iter().map(|count| vec![0; *count as usize]).collect();
            Group { world, slots, log: Vec::new(), cursors }
        };
        let mut clusters = Vec::new();
        for (cluster, count) in groups.iter().enumerate() {
            let indices = 0..*count;
            clusters.push(indices.map(|index| group(cluster, index, rng.roll(3))).collect());
        }
        let skew = (0..count).map(|_| rng.roll(6) as u64).collect();
        Simulation { rng, clusters, skew, now: 10, history: Vec::new(), hyperloglogs: false }
    }

    fn command(&mut self) -> (&'static str, String) {
        let key = KEYS[self.rng.roll(KEYS.len())];
        let field = FIELDS[self.rng.roll(FIELDS.len())];
        let value = self.rng.roll(40);
        let end = self.now + 1 + self.rng.roll(12) as u64;
        if self.rng.roll(6) == 0 {
            let line = match self.rng.roll(5) {
                0 => format!("HSETEX {key} PXAT {end} FIELDS 1 {field} {value}"),
                1 => format!("HPERSIST {key} FIELDS 1 {field}"),
                2 => format!("HPEXPIREAT {key} {end} NX FIELDS 1 {field}"),
                _ => format!("HGETEX {key} PXAT {end} FIELDS 1 {field}"),
            };
            return (key, line);
        }
        let line = match self.rng.roll(26) {
            0 => format!("SET {key} {value}"),
            1 => format!("SET {key} {value} PXAT {end}"),
            2 => format!("SET {key} {value} KEEPTTL"),
            3 => format!("SET {key} {value} NX"),
            4 | 5 => format!("INCRBY {key} {}", value as i64 - 20),
            6 => format!("APPEND {key} {value}"),
            7 | 8 => format!("DEL {key}"),
            9 => format!("GETEX {key} PXAT {end}"),
            10..=11 => format!("HSET {key} {field} {value}"),
            12 => format!("HSET {key} {field} {value} x{value} {value}"),
            13 | 14 => format!("HDEL {key} {field}"),
            15 | 16 => format!("HINCRBY {key} {field} {}", value as i64 - 20),
            17..=19 => format!("PEXPIREAT {key} {end}"),
            20 => format!("PERSIST {key}"),
            22 | 23 => format!("INCRBYFLOAT {key} {}", (value as f64 - 20.0) / 10.0),
            24 | 25 => format!("HINCRBYFLOAT {key} {field} {}", (value as f64 - 20.0) / 10.0),
            _ => format!("GETDEL {key}"),
        };
        (key, line)
    }

    /// One entry of one to three commands in one group.
    fn write(&mut self) {
        let cluster = self.rng.roll(self.clusters.len());
        let index = self.rng.roll(self.clusters[cluster].len());
        let ms = self.now + self.skew[cluster];
        self.clusters[cluster][index].world.at(ms).begin();
        for _ in 0..1 + self.rng.roll(3) {
            let (key, line) = self.command();
            let group = &mut self.clusters[cluster][index];
            if !group.slots.contains(Slot::of(key.as_bytes())) {
                continue;
            }
            if self.hyperloglogs {
                let line = hyperloglog_merges::random_command(&mut group.world, &mut self.rng, key);
                self.history.push(format!("{cluster}.{index} @{ms} {line}"));
                continue;
            }
            let before = observe(&mut group.world, key);
            let reply = group.world.act_line(&line);
            let at = group.world.clock.ms();
            let after = observe(&mut group.world, key);
            self.history.push(format!("{cluster}.{index} @{at} {line} -> {reply} {after:?}"));
            let want = unsynced(&before, at, key, &line);
            assert_eq!((reply, after), want, "{}", self.history.join("\n"));
        }
        let group = &mut self.clusters[cluster][index];
        let effects = group.world.commit();
        group.log.push(effects);
    }

    fn is_synced(&self, (cluster, index): (usize, usize)) -> bool {
        self.clusters[cluster][index].world.synced.is_on()
    }

    /// Enables sync in a group, which first ships its full state.
    fn switch_on(&mut self, (cluster, index): (usize, usize)) {
        let ms = self.now + self.skew[cluster];
        let group = &mut self.clusters[cluster][index];
        let before: Vec<_> = KEYS.map(|key| observe(group.world.at(ms), key)).to_vec();
        let stamp = group.world.switch_on();
        group.log = vec![group.world.state()];
        let after: Vec<_> = KEYS.map(|key| observe(&mut group.world, key)).to_vec();
        self.history.push(format!("{cluster}.{index} @{stamp} switched on: {after:?}"));
        assert_eq!(after, before, "{}", self.history.join("\n"));
        check_counts(&mut self.clusters[cluster][index].world);
    }

    fn switch_some_on(&mut self) {
        let cluster = self.rng.roll(self.clusters.len());
        let index = self.rng.roll(self.clusters[cluster].len());
        if !self.is_synced((cluster, index)) {
            self.switch_on((cluster, index));
        }
    }

    /// Delivers some of one source group's entries to one target group.
    fn deliver(&mut self, to: (usize, usize), from: (usize, usize), all: bool) {
        if !self.is_synced(to) || !self.is_synced(from) {
            return;
        }
        let log = &self.clusters[from.0][from.1].log;
        let cursor = self.clusters[to.0][to.1].cursors[from.0][from.1];
        let start = cursor - self.rng.roll(cursor.min(3) + 1);
        let left = log.len() - cursor;
        let end = if all { log.len() } else { cursor + self.rng.roll(left.min(4) + 1) };
        let slots = self.clusters[to.0][to.1].slots;
        // Entries at or below the cursor are skipped.
        let fresh = log[start..end].iter().skip(cursor - start);
        let effects: Vec<Effect> =
            fresh.flatten().filter(|effect| slots.contains(effect.slot())).cloned().collect();
        let group = &mut self.clusters[to.0][to.1];
        group.cursors[from.0][from.1] = end;
        if !effects.is_empty() {
            group.world.take(&effects);
            check_counts(group.world.at(self.now));
            self.history.push(format!("{to:?} <- {from:?} up to {end}"));
        }
        if self.rng.roll(8) == 0 {
            // Even a duplicate that the cursor would have filtered changes nothing visible.
            let ms = self.now;
            let before = group.world.digest(ms);
            group.world.take(&effects);
            assert_eq!(group.world.digest(ms), before, "{}", self.history.join("\n"));
        }
    }

    fn deliver_some(&mut self) {
        let to = self.rng.roll(self.clusters.len());
        let from = self.rng.roll(self.clusters.len());
        if from != to {
            let source = self.rng.roll(self.clusters[from].len());
            let target = self.rng.roll(self.clusters[to].len());
            self.deliver((to, target), (from, source), false);
        }
    }

    fn settle(&mut self) {
        let groups = |clusters: &[Vec<Group>]| -> Vec<(usize, usize)> {
            let each = clusters.iter().enumerate();
            each.flat_map(|(c, groups)| (0..groups.len()).map(move |g| (c, g))).collect()
        };
        let mut pairs = Vec::new();
        for group in groups(&self.clusters) {
            if !self.is_synced(group) {
                self.switch_on(group);
            }
        }
        for to in groups(&self.clusters) {
            pairs.extend(groups(&self.clusters).into_iter().map(|from| (to, from)));
        }
        while !pairs.is_empty() {
            let (to, from) = pairs.swap_remove(self.rng.roll(pairs.len()));
            if to.0 != from.0 {
                self.deliver(to, from, true);
            }
        }
    }

    /// Digests of all slots of a cluster at `ms`.
    fn digest(&mut self, cluster: usize, ms: u64) -> Vec<crate::merge::digest::SlotDigest> {
        self.clusters[cluster].iter_mut().flat_map(|group| group.world.digest(ms)).collect()
    }

    fn run(mut self, seed: u64) {
        for _ in 0..STEPS {
            self.now += self.rng.roll(3) as u64 / 2;
            match self.rng.roll(16) {
                0..10 => self.write(),
                10 => self.switch_some_on(),
                _ => self.deliver_some(),
            }
        }
        self.settle();
        let clocks = self.clusters.iter().flatten().map(|group| group.world.clock.ms());
        let now = clocks.max().unwrap_or(0);
        for ms in [now, now + 1, now + 5, now + 100] {
            let first = self.digest(0, ms);
            for cluster in 1..self.clusters.len() {
                let digest = self.digest(cluster, ms);
                let history = self.history.join("\n");
                assert_eq!(digest, first, "seed {seed}, cluster {cluster} at {ms}\n{history}");
            }
        }
    }
}

/// A key as clients see it: type, value or fields, number of fields, their expiries, expiry.
fn observe(world: &mut World, key: &str) -> Vec<String> {
    let ty = world.read(&format!("TYPE {key}"));
    let mut seen = match ty.as_str() {
        "string" => vec![world.read(&format!("GET {key}"))],
        "hash" => vec![
            world.read(&format!("HGETALL {key}")),
            world.read(&format!("HLEN {key}")),
            world.read(&format!("HPEXPIRETIME {key} FIELDS 2 {}", FIELDS.join(" "))),
        ],
        _ => vec![],
    };
    seen.push(world.read(&format!("PEXPIRETIME {key}")));
    seen.insert(0, ty);
    seen
}

/// Checks that HLEN equals the actual number of fields.
fn check_counts(world: &mut World) {
    for key in KEYS {
        if let [ty, fields, count, _, _] = &observe(world, key)[..] {
            let fields = fields.matches('=').count();
            assert_eq!((ty.as_str(), fields.to_string()), ("hash", count.clone()), "{key}");
        }
    }
}

/// The result of a command in an unsynced group, on a key whose visible state is `before`.
fn unsynced(before: &[String], ms: u64, key: &str, line: &str) -> (String, Vec<String>) {
    let mut world = World::new(1, false);
    let bare = |text: &str| text.replace(['"', '{', '}'], "");
    match before[0].as_str() {
        "string" => {
            world.cmd(&format!("SET {key} {}", bare(&before[1])));
        }
        "hash" => {
            world.cmd(&format!("HSET {key} {}", bare(&before[1]).replace('=', " ")));
            let times = FIELDS.iter().zip(before[3].trim_matches(['[', ']']).split(' '));
            for (field, at) in times.filter(|(_, at)| !at.starts_with('-')) {
                world.cmd(&format!("HPEXPIREAT {key} {at} FIELDS 1 {field}"));
            }
        }
        _ => {}
    }
    if let Some(end) = before.last().filter(|end| !end.starts_with('-')) {
        world.cmd(&format!("PEXPIREAT {key} {end}"));
    }
    let reply = world.at(ms).cmd(line);
    let after = observe(&mut world, key);
    (reply, after)
}

#[test]
fn hyperloglogs_converge_and_behave_as_if_unsynced() {
    for seed in 1..=SEEDS / 10 {
        Simulation { hyperloglogs: true, ..Simulation::new(seed) }.run(seed);
    }
}

#[test]
fn clusters_converge_and_commands_behave_as_if_unsynced() {
    let seeds = std::env::var("FLOTILLA_MERGE_SEEDS").ok().and_then(|seeds| seeds.parse().ok());
    for seed in 1..=seeds.unwrap_or(SEEDS) {
        Simulation::new(seed).run(seed);
    }
}
