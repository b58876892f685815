//! Large strings between three clusters. Each has a twin that stores and ships whole values, and is
//! the oracle: after every step both must show the same. No patch may lack its base, and no chunk may
//! be left over.

use super::large_strings::{chunk_rows, filled, position, seeds, set_level, words};
use super::redis::Rng;
use super::world::World;
use crate::{GcCursor, GcRules, MissingBase, SurvivorRange};
use bytes::Bytes;
use flotilla_model::chunks::{CHUNK_BYTES, Role};
use flotilla_model::{Effect, Stability, VersionVector, decode_head, keys};
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::policy::FormatLevel;
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::Stamp;
use std::collections::BTreeMap;

const KEYS: [&str; 2] = ["a", "b"];
/// The cluster that some histories fence.
const FENCED: usize = 2;

fn id(cluster: usize) -> ClusterId {
    ClusterId(cluster as u8 + 1)
}

/// What an entry ships from a cluster and from its twin, and the version vector after it.
#[derive(Clone)]
struct Entry {
    effects: [Vec<Effect>; 2],
    vector: VersionVector,
}

struct Cluster {
    /// With chunks, and the twin.
    worlds: [World; 2],
    log: Vec<Entry>,
    cursors: [usize; 3],
    heard: VersionVector,
    told: BTreeMap<ClusterId, VersionVector>,
}

struct Mesh {
    seed: u64,
    rng: Rng,
    clusters: Vec<Cluster>,
    now: u64,
    is_fenced: bool,
    /// After a fence, results depend on when tombstones were collected, which differs between
    /// twins.
    compares_twins: bool,
    /// Every value that a key had after a command.
    written: Vec<Reply>,
    patches_of_lost_versions: usize,
}

fn visible(world: &mut World) -> Vec<Reply> {
    let lines = KEYS.iter().flat_map(|key| [format!("GET {key}"), format!("PEXPIRETIME {key}")]);
    lines.map(|line| world.ship(&line).0).collect()
}

fn lost_origins(world: &World) -> Vec<ClusterId> {
    let heads = world.rows.range(keys::of_kind(keys::HEAD));
    let versions = heads.flat_map(|(_, row)| decode_head(row).unwrap().versions);
    versions.filter(|it| it.lost_to().is_some()).map(|it| it.origin).collect()
}

fn is_patch(effect: &Effect) -> bool {
    let Effect::Head { head, .. } = effect else { return false };
    head.chunked().is_some_and(|version| version.role == Role::Written)
}

impl Mesh {
    fn new(seed: u64) -> Mesh {
        let mut rng = Rng::new(seed);
        let cluster = |own: usize| {
            let mut worlds = [0, 1].map(|_| World::new(id(own).0, true));
            worlds[0].flight_max = rng.roll(3);
            // Deletes yield from level 5, so only earlier levels have release 0.1.0 as their twin.
            if seed.is_multiple_of(2) {
                worlds[1].never_chunks = true;
            } else {
                worlds[0].policy.shipped_level = FormatLevel::FOUR;
                set_level(&mut worlds[1], FormatLevel::ONE);
            }
            let others = (0..3).filter(|other| *other != own);
            let told = others.map(|other| (id(other), VersionVector::new())).collect();
            Cluster { worlds, log: Vec::new(), cursors: [0; 3], heard: VersionVector::new(), told }
        };
        let clusters = (0..3).map(cluster).collect();
        Mesh {
            seed,
            rng,
            clusters,
            now: 10,
            is_fenced: false,
            compares_twins: true,
            written: vec![Reply::Null],
            patches_of_lost_versions: 0,
        }
    }

    fn command(&mut self) -> [Command; 2] {
        let rng = &mut self.rng;
        let (key, at, end) = (rng.pick(&KEYS), position(rng), self.now + 1 + rng.roll(30) as u64);
        let value = filled(rng, at + 1);
        // A rejoin can diverge on expired keys, whatever their values are.
        let may_expire = !self.seed.is_multiple_of(3);
        let line = match rng.roll(24) {
            0 | 1 => format!("SET {key} _"),
            2 => format!("SET {key} _ KEEPTTL"),
            3 => format!("DEL {key}"),
            4 => format!("HSET {key} f v"),
            5 => format!("INCR {key}"),
            6 | 7 if may_expire => format!("PEXPIREAT {key} {end}"),
            8 if may_expire => format!("PERSIST {key}"),
            9..=11 => format!("APPEND {key} x{at}"),
            12..=15 => format!("SETRANGE {key} {at} y{}", self.now),
            _ => format!("SETBIT {key} {} {}", at * 8 + rng.roll(8), rng.roll(2)),
        };
        [line, format!("GET {key}")].map(|line| {
            let args = words(&line, &value).into_iter().map(Bytes::copy_from_slice);
            Command::parse(args.collect()).unwrap()
        })
    }

    /// One entry with some commands; with none it is a tick.
    fn write(&mut self, at: usize, commands: usize) {
        let commands: Vec<Command> = (0..commands).flat_map(|_| self.command()).collect();
        let cluster = &mut self.clusters[at];
        let [(replies, chunked), (expected, plain)] = cluster.worlds.each_mut().map(|world| {
            world.at(self.now).begin();
            world.act(|_| ());
            let run = |command| world.act(|txn| crate::command(txn, command).unwrap());
            let replies: Vec<Reply> = commands.iter().map(run).collect();
            (replies, world.commit())
        });
        assert!(replies == expected || !self.compares_twins, "seed {}: other replies", self.seed);
        self.written.extend(replies);
        cluster.heard.insert(id(at), Stamp { hlc: cluster.worlds[0].clock, cluster: id(at) });
        cluster.log.push(Entry { effects: [chunked, plain], vector: cluster.heard.clone() });
    }

    /// Joins effects, after which `to` has the log of `from` up to `end`.
    fn receive(&mut self, (from, to): (usize, usize), effects: &[Vec<Effect>; 2], end: usize) {
        let vector = self.clusters[from].log[end - 1].vector.clone();
        let (cluster, closed) = (&mut self.clusters[to], vector[&id(from)]);
        let patches = effects[0].iter().any(is_patch);
        self.patches_of_lost_versions +=
            usize::from(patches && lost_origins(&cluster.worlds[0]).contains(&id(from)));
        let stamps = effects.iter().flatten().map(|effect| effect.max_stamp().hlc);
        let clock = stamps.fold(closed.hlc, Ord::max);
        for (world, effects) in cluster.worlds.iter_mut().zip(effects) {
            world.clock = world.clock.max(clock);
            let (joined, shipped) = world.entry(|txn| crate::remote(txn, effects));
            assert!(joined.is_ok() && shipped.is_empty(), "seed {}: {joined:?}", self.seed);
        }
        cluster.cursors[from] = end;
        cluster.heard.insert(id(from), closed);
        cluster.told.insert(id(from), vector);
        self.check(to);
    }

    fn check(&mut self, at: usize) {
        let [seen, expected] = self.clusters[at].worlds.each_mut().map(visible);
        assert!(seen == expected || !self.compares_twins, "seed {}: twins differ", self.seed);
        // Increments of two clusters add up to a value that neither had.
        let large = seen.iter().filter(|it| matches!(it, Reply::Bulk(value) if value.len() > 20));
        for value in large {
            assert!(
                self.written.contains(value),
                "seed {}: a value that no cluster had",
                self.seed
            );
        }
    }

    fn deliver(&mut self, (from, to): (usize, usize), most: usize) {
        let (log, start) = (&self.clusters[from].log, self.clusters[to].cursors[from]);
        let end = log.len().min(start.saturating_add(most));
        let effects = [0, 1]
            .map(|twin| log[start..end].iter().flat_map(|it| it.effects[twin].clone()).collect());
        if start < end {
            self.receive((from, to), &effects, end);
        }
    }

    fn full_sync(&mut self, (from, to): (usize, usize)) -> [Vec<Effect>; 2] {
        self.write(from, 0);
        let state = self.clusters[from].worlds.each_mut().map(World::state);
        assert!(state[0].iter().all(|effect| match effect {
            Effect::Head { head, .. } => head.versions.is_empty(),
            element => element.chunk().is_none(),
        }));
        self.receive((from, to), &state, self.clusters[from].log.len());
        state
    }

    fn collect(&mut self, at: usize) {
        let cluster = &mut self.clusters[at];
        let (heard, told) = (cluster.heard.clone(), cluster.told.clone());
        let stability = Stability { own: id(at), heard, told };
        let rules = GcRules { stability: &stability, merges: 0, budget: 10_000 };
        for world in &mut cluster.worlds {
            let clean =
                |txn: &mut crate::Txn<'_>| crate::clean(txn, &mut GcCursor::default(), &rules);
            let (cleaned, shipped) = world.at(self.now).entry(clean);
            assert!(shipped.is_empty());
            world.forgotten_ms = world.forgotten_ms.max(cleaned.unwrap().forgotten_ms);
        }
        chunk_rows(&mut cluster.worlds[0]);
        self.check(at);
    }

    fn fence(&mut self) {
        (self.is_fenced, self.compares_twins) = (true, false);
        self.full_sync((0, 1));
        self.full_sync((1, 0));
        let had = [0, 1].map(|at| self.clusters[at].heard.get(&id(FENCED)).copied());
        for cluster in &mut self.clusters[..FENCED] {
            cluster.told.remove(&id(FENCED));
            cluster.heard.extend(had[0].max(had[1]).map(|stamp| (id(FENCED), stamp)));
        }
    }

    fn rejoin(&mut self) {
        self.is_fenced = false;
        for survivor in 0..FENCED {
            let state = self.full_sync((survivor, FENCED));
            let heard = self.clusters[survivor].heard.clone();
            let had = |_, stamp: Stamp| heard.get(&stamp.cluster).is_some_and(|it| stamp <= *it);
            for (world, effects) in self.clusters[FENCED].worlds.iter_mut().zip(&state) {
                let [heads, elements] =
                    [keys::HEAD, keys::ELEMENT].map(|kind| keys::of_slots(kind, SlotRange::ALL));
                let coverage = SurvivorRange { heads, elements, effects, had: &had };
                world.entry(|txn| crate::cover(txn, &coverage, &mut 10_000).unwrap());
            }
        }
        for survivor in 0..FENCED {
            self.full_sync((FENCED, survivor));
        }
    }

    fn settle(&mut self) {
        for _ in 0..4 {
            self.now += 50;
            for from in 0..3 {
                self.write(from, 0);
                (1..3).for_each(|step| self.deliver((from, (from + step) % 3), usize::MAX));
            }
            (0..3).for_each(|at| self.collect(at));
        }
    }

    fn run(&mut self) {
        for _ in 0..150 {
            self.now += self.rng.roll(2) as u64;
            let from = self.rng.roll(3);
            let to = (from + 1 + self.rng.roll(2)) % 3;
            let linked = !self.is_fenced || (from != FENCED && to != FENCED);
            let count = 1 + self.rng.roll(3);
            match self.rng.roll(40) {
                0..12 => self.write(from, count),
                12..16 => self.write(from, 0),
                16..32 if linked => self.deliver((from, to), count),
                32 if linked => drop(self.full_sync((from, to))),
                33 if self.is_fenced => self.rejoin(),
                33 if self.seed.is_multiple_of(3) => self.fence(),
                _ => self.collect(from),
            }
        }
        if self.is_fenced {
            self.rejoin();
        }
        self.settle();
        let digest = self.clusters[0].worlds[0].digest(self.now);
        for Cluster { worlds: [world, twin], .. } in &mut self.clusters {
            assert_eq!(world.digest(self.now), digest, "seed {}", self.seed);
            assert!(twin.digest(self.now) == digest || !self.compares_twins, "seed {}", self.seed);
            assert_eq!(lost_origins(world), [], "seed {}", self.seed);
            assert_eq!(chunk_rows(twin), 0, "seed {}", self.seed);
            world.cmd("DEL a b");
            assert!(
                chunk_rows(world) == 0 || !lost_origins(world).is_empty(),
                "seed {}",
                self.seed
            );
        }
    }
}

#[test]
fn clusters_with_chunks_show_what_clusters_with_whole_values_show() {
    let mut patches_of_lost_versions = 0;
    for seed in 1..=seeds(60) {
        let mut mesh = Mesh::new(seed);
        mesh.run();
        patches_of_lost_versions += mesh.patches_of_lost_versions;
    }
    println!("{patches_of_lost_versions} patches arrived while a version of their origin had lost");
    assert!(patches_of_lost_versions > 0);
}

/// Two clusters, of which the first has written a large string `k` and the second has received it.
fn pair() -> (World, World) {
    let (mut east, mut west) = (World::new(1, true), World::new(2, true));
    west.take(&east.at(10).run(&words("SET k _", &vec![b'.'; 10 * CHUNK_BYTES])).1);
    (east, west)
}

#[test]
fn a_later_patch_wins_with_its_whole_value_and_the_conflict_is_reported() {
    for concurrent in ["SETRANGE k 0 west", "DEL k", "SET k small"] {
        let (mut east, mut west) = pair();
        let lost = west.at(20).ship(concurrent).1;
        let patch = east.at(30).ship("SETRANGE k 9000 east").1;
        assert_eq!(patch.len(), 2, "the metadata and one chunk");
        west.take(&patch);
        let losers = east.take(&lost);
        assert_eq!(east.digest(40), west.digest(40), "{concurrent}");
        assert_eq!(west.cmd("GETRANGE k 0 3"), "\"....\"");
        assert_eq!(west.cmd("GETRANGE k 9000 9003"), "\"east\"");
        if concurrent.starts_with("SETRANGE") {
            assert_eq!(losers.told[0].value, format!("west{}", ".".repeat(28)));
        }
    }
}

#[test]
fn a_winning_patch_without_its_base_merges_nothing() {
    let (mut east, mut west) = pair();
    east.cmd("SETRANGE k 0 skipped");
    let mut effects = east.ship("SET other 1").1;
    effects.extend(east.ship("SETRANGE k 9000 east").1);
    let before = west.rows.clone();
    let error = west.at(20).entry(|txn| crate::remote(txn, &effects)).0.unwrap_err();
    assert!(MissingBase::caused(&error), "{error}");
    assert!(west.rows == before);
    west.take(&east.state());
    west.take(&east.ship("APPEND k more").1);
    assert_eq!(east.digest(40), west.digest(40));
}

#[test]
fn a_patch_applies_to_a_value_that_was_received_at_level_1() {
    let (mut east, mut west) = (World::new(1, false), World::new(2, true));
    east.run(&words("SET k _", &vec![b'.'; 10 * CHUNK_BYTES]));
    east.switch_on();
    set_level(&mut west, FormatLevel::ONE);
    west.take(&east.state());
    assert_eq!(chunk_rows(&mut west), 0);
    set_level(&mut west, FormatLevel::TWO);
    let patch = east.ship("SETBIT k 0 1").1;
    assert!(is_patch(&patch[0]));
    west.take(&patch);
    assert_eq!(east.digest(40), west.digest(40));
}
