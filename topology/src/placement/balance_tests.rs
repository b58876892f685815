//! Seeded histories of balancing by size and load. Each round has a new planner and new noise, as
//! after a change of PD leader: only the placement and whether moves are under way carry over.

use super::*;
use crate::api::Placement;
use crate::ids::{GroupId, NamespaceId};

const MIB: u64 = 1 << 20;
const SEEDS: u64 = 12;

static ANYWHERE: Placement = Placement { datacenters: BTreeSet::new(), leader_datacenter: None };

struct Random(u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.0 >> 33) % end
    }

    fn around(&mut self, value: u64, percent: u64) -> u64 {
        value * (1000 - 10 * percent + self.below(20 * percent + 1)) / 1000
    }

    /// 32 groups: empty ones, and others from 64 MiB to 8 GiB.
    fn sizes(&mut self) -> Vec<u64> {
        let size = |n: u64| if n % 8 == 7 { 0 } else { ((64 + self.below(64)) * MIB) << (n % 8) };
        (0..32).map(size).collect()
    }
}

/// Nodes whose datacenter is the first letter of their name.
fn hosts(names: &str) -> Vec<Host> {
    let host = |name: &str| Host {
        name: name.to_owned(),
        datacenter: name[..1].to_owned(),
        alive: true,
        replicas: 0,
    };
    names.split(' ').map(host).collect()
}

fn group(nodes: &str) -> Members<'_> {
    let (nodes, placement) = (Vec::from_iter(nodes.split(' ')), &ANYWHERE);
    Members { namespace: NamespaceId(1), leader: nodes[0], nodes, former: vec![], placement }
}

struct Cluster<'a> {
    hosts: &'a [Host],
    groups: Vec<Members<'a>>,
    bytes: Vec<u64>,
    capacities: BTreeMap<&'a str, u64>,
    /// The swing that is reported, in percent of each size.
    swing: u64,
    balancing: Balancing,
}

impl<'a> Cluster<'a> {
    fn new(hosts: &'a [Host], nodes: &'a str, bytes: Vec<u64>) -> Cluster<'a> {
        let (groups, capacities) = (vec![group(nodes); bytes.len()], BTreeMap::new());
        Cluster { hosts, groups, bytes, capacities, swing: 0, balancing: Balancing::AtRest }
    }

    fn stored(&self, node: &str) -> u64 {
        let all = self.groups.iter().zip(&self.bytes);
        all.filter(|(group, _)| group.nodes.contains(&node)).map(|(_, bytes)| *bytes).sum()
    }

    fn placement(&self) -> Vec<BTreeSet<&'a str>> {
        self.groups.iter().map(|group| group.nodes.iter().copied().collect()).collect()
    }

    /// Makes one move or swap, if any helps, by sizes that are wrong by up to `noise` percent.
    fn round(&mut self, random: &mut Random, noise: u64) -> bool {
        let measure =
            |bytes: &u64| Measure::new(random.around(*bytes, noise), bytes * self.swing / 100);
        let sizes: Vec<Measure> = self.bytes.iter().map(measure).collect();
        let mut disks = Disks::default();
        for (node, capacity) in &self.capacities {
            let spare = capacity.checked_sub(self.stored(node)).expect("no disk overflows");
            disks.insert(node, Some(spare));
        }
        let mut planner =
            Planner::with_sizes(self.hosts, &self.groups, &sizes, disks, self.balancing);
        let all = self.groups.iter().enumerate().map(|(n, group)| (n, group, sizes[n]));
        let steps = match planner.balance_sized(all.clone()) {
            Some(step) => vec![step],
            None => planner.swap(all).map(Vec::from).unwrap_or_default(),
        };
        for (n, change) in &steps {
            planner.apply_sized(&mut self.groups[*n], sizes[*n], change);
            assert_eq!(planner.check(&self.groups[*n]), Ok(()));
        }
        if self.balancing != Balancing::ByCount {
            self.balancing = if steps.is_empty() { Balancing::AtRest } else { Balancing::UnderWay };
        }
        !steps.is_empty()
    }

    fn settle(&mut self, random: &mut Random, noise: u64) {
        assert!((0..64).any(|_| !self.round(random, noise)), "the moves do not end");
    }
}

#[test]
fn five_nodes_converge_under_noise_and_then_nothing_moves() {
    let hosts = hosts("a1 a2 a3 a4 a5");
    for seed in 0..SEEDS {
        let mut random = Random(seed);
        let mut cluster = Cluster::new(&hosts, "a1 a2 a3", random.sizes());
        cluster.settle(&mut random, 1);
        let mut stored = Vec::from_iter(hosts.iter().map(|host| cluster.stored(&host.name)));
        stored.sort_unstable();
        assert!(stored[4] * 5 <= stored[0] * 6, "seed {seed}: {stored:?}");
        assert!((0..20).all(|_| !cluster.round(&mut random, 1)), "seed {seed}");
    }
}

#[test]
fn swinging_sizes_repeat_no_placement_break_no_spread_and_fill_no_disk() {
    let hosts = hosts("a1 a2 a3 b1 b2 c1 d1");
    for seed in 0..SEEDS {
        let mut random = Random(seed);
        let mut cluster = Cluster::new(&hosts, "a1 b1 c1", random.sizes());
        cluster.swing = 30;
        cluster.capacities.insert("a2", 2_000 * MIB);
        let mut seen = BTreeSet::from([cluster.placement()]);
        for _ in 0..100 {
            // Hysteresis is not needed for this, so its state may be anything.
            if random.below(2) == 0 {
                cluster.balancing = Balancing::UnderWay;
            }
            let moved = cluster.round(&mut random, 15);
            assert_eq!(seen.insert(cluster.placement()), moved, "seed {seed}");
        }
        assert!(hosts.iter().all(|host| cluster.stored(&host.name) > 0), "seed {seed}");
    }
}

#[test]
fn small_groups_and_groups_that_are_counted_are_placed_like_empty_ones() {
    let hosts = hosts("a1 a2 a3 a4 a5");
    let placed = |bytes: Vec<u64>, balancing: Balancing| {
        let mut cluster = Cluster { balancing, ..Cluster::new(&hosts, "a1 a2 a3", bytes) };
        cluster.settle(&mut Random(1), 1);
        cluster.placement()
    };
    let empty = placed(vec![0; 32], Balancing::AtRest);
    assert_eq!(placed((0..32).map(|n| n * MIB / 32).collect(), Balancing::AtRest), empty);
    assert_eq!(placed(Random(2).sizes(), Balancing::ByCount), empty);
}

#[test]
fn two_groups_swap_where_no_single_move_helps() {
    let hosts = hosts("a1 a2");
    let mut cluster = Cluster::new(&hosts, "a1", [90, 90, 50, 50].map(|n| n * MIB).to_vec());
    cluster.groups[2..].fill(group("a2"));
    cluster.settle(&mut Random(1), 0);
    assert_eq!([cluster.stored("a1"), cluster.stored("a2")], [140 * MIB; 2]);
}

#[test]
fn an_evacuation_reserves_space_and_waits_rather_than_break_the_spread() {
    let (hosts, size) = (hosts("a1 a2 b1 c1 c2 c3"), Measure::new(100 * MIB, 0));
    let (mut groups, mut disks) = (vec![group("a1 b1 c1"); 2], Disks::default());
    disks.insert("c2", Some(110 * MIB));
    disks.insert("c3", Some(200 * MIB));
    let mut planner = Planner::with_sizes(&hosts, &groups, &[size; 2], disks, Balancing::AtRest);
    let first = planner.evacuate_sized(&groups[0], size, "c1").unwrap();
    assert_eq!((first.add[0], planner.check_disks(size, &first)), ("c3", Ok(())));
    planner.apply_sized(&mut groups[0], size, &first);
    let second = planner.evacuate_sized(&groups[1], size, "c1").unwrap();
    let why = planner.check_disks(size, &second).unwrap_err().to_string();
    assert!(why.contains("needs 125.0 MiB on node `c2`, whose disk has 110.0 MiB"), "{why}");
}

#[test]
fn busy_leaders_spread_under_noise_and_then_stay() {
    let hosts = hosts("a1 a2 a3");
    let names = Vec::from_iter(hosts.iter().map(|host| host.name.clone()));
    for seed in 0..SEEDS {
        // The counts are even, but `a1` leads all twelve busy groups.
        let mut random = Random(seed);
        let leader = |n: usize| GroupLeader {
            group: GroupId(n as _),
            voters: names.clone(),
            preferred: Some(names[n / 12].clone()),
        };
        let mut groups = Vec::from_iter((0..36).map(leader));
        let busy = Vec::from_iter((0..12).map(|_| 30_000 + random.below(10_000)));
        let mut moved: Vec<bool> = Vec::new();
        for _ in 0..40 {
            let loads = groups.iter().zip(&busy);
            let loads: BTreeMap<_, _> =
                loads.map(|(it, load)| (it.group, random.around(*load, 2))).collect();
            let chosen = balance_leaders(&hosts, &groups, &loads, 4, moved.last() == Some(&true));
            let before = groups.clone();
            groups.iter_mut().for_each(|it| it.preferred = chosen.get(&it.group).cloned());
            moved.push(groups != before);
        }
        let rounds = moved.iter().position(|moved| !moved).expect("the transfers end");
        assert!(!moved[rounds..].contains(&true), "seed {seed}: {moved:?}");
        for name in &names {
            let led = groups[..12].iter().filter(|it| it.preferred.as_ref() == Some(name)).count();
            assert!((3..=5).contains(&led), "seed {seed}: {name} leads {led}");
        }
    }
}
