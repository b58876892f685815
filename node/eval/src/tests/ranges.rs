//! FLOTILLA RANGE, and SCAN and KEYS under a prefix, against a sorted map.

use super::world::World;
use crate::{RangeOptions, RangePage};
use bytes::Bytes;
use flotilla_model::Type;
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use flotilla_topology::policy::Policy;
use flotilla_topology::routing::{PrefixRule, Routing};
use flotilla_topology::slot::SlotRange;
use proptest::prelude::RngExt;
use proptest::test_runner::{RngAlgorithm, TestRng};
use std::collections::BTreeMap;
use std::sync::LazyLock;

type Item = (Bytes, Option<Bytes>);

static BY_KEY: Policy = Policy::UNRESTRICTED;
static BY_PREFIX: LazyLock<Policy> = LazyLock::new(|| {
    let mut policy = Policy::UNRESTRICTED;
    policy.options.routing = Routing::Prefix(PrefixRule::new(b':', 1).unwrap());
    policy
});

/// The groups of one namespace.
struct Namespace {
    policy: &'static Policy,
    groups: Vec<World>,
}

impl Namespace {
    fn new(policy: &'static Policy, partitions: u32, synced: bool) -> Namespace {
        let group = |index| {
            let mut world = World::new(1, synced);
            world.slots = SlotRange::partition(index, partitions);
            world
        };
        Namespace { policy, groups: (0..partitions).map(group).collect() }
    }

    fn in_group(&mut self, group: usize, args: Vec<Bytes>) -> Reply {
        let (policy, command) = (self.policy, Command::parse(args).unwrap());
        let (reply, _) = self.groups[group].entry(|txn| {
            txn.policy = policy;
            crate::command(txn, &command).unwrap()
        });
        reply
    }

    fn write(&mut self, words: &[&[u8]]) {
        let slot = self.policy.slot(words[1]);
        let group = self.groups.iter().position(|world| world.slots.contains(slot)).unwrap();
        let args = words.iter().map(|word| Bytes::copy_from_slice(word)).collect();
        let reply = self.in_group(group, args);
        assert!(!reply.is_error(), "{reply:?}");
    }

    /// Executes a line in the first group.
    fn line(&mut self, line: &str) -> Reply {
        self.in_group(0, line.split(' ').map(|word| word.to_owned().into()).collect())
    }

    fn page(&mut self, options: &RangeOptions) -> RangePage {
        let slot = self.policy.options.routing.slot_of_prefix(&options.prefix);
        let mut merged = RangePage::default();
        for group in 0..self.groups.len() {
            if slot.is_some_and(|slot| !self.groups[group].slots.contains(slot)) {
                continue;
            }
            let page = RangePage::from_reply(self.in_group(group, options.to_args())).unwrap();
            if slot.is_some() {
                return page;
            }
            merged.merge(page, options.count);
        }
        merged
    }

    /// All items, and the number of pages.
    fn pages(&mut self, mut options: RangeOptions) -> (Vec<Item>, usize) {
        let (mut items, mut pages) = (Vec::new(), 0);
        loop {
            let page = self.page(&options);
            assert!(page.items.len() <= options.count);
            items.extend(page.items);
            pages += 1;
            if page.next.is_none() {
                return (items, pages);
            }
            assert_ne!(page.next, options.after, "a page makes progress");
            options.after = page.next;
        }
    }
}

fn with_values(prefix: impl Into<Bytes>) -> RangeOptions {
    let mut options = RangeOptions::new(prefix.into());
    options.with_values = true;
    options
}

fn word(random: &mut TestRng, length_max: usize) -> Bytes {
    let length = random.random_range(0..=length_max);
    (0..length).map(|_| b"\0\x01a:\xff"[random.random_range(0..5)]).collect()
}

fn tagged_word(random: &mut TestRng, length_max: usize) -> Bytes {
    let tag = ["", "", "{t}", "a{u}"][random.random_range(0..4)];
    [tag.as_bytes(), &word(random, length_max)[..]].concat().into()
}

/// Writes strings and hashes, of which some are deleted or expire. Returns the visible ones.
fn fill(namespace: &mut Namespace, random: &mut TestRng) -> BTreeMap<Bytes, Option<Bytes>> {
    let mut model = BTreeMap::new();
    for number in 0..800 {
        let (key, value) = (tagged_word(random, 5), Bytes::from(number.to_string()));
        namespace.write(&[b"DEL", &key]);
        model.remove(&key);
        match random.random_range(0..6) {
            0 => {}
            1 => namespace.write(&[b"SET", &key, &value, b"PX", b"1000"]),
            2 => {
                namespace.write(&[b"HSET", &key, b"f", &value]);
                model.insert(key, None);
            }
            _ => {
                namespace.write(&[b"SET", &key, &value]);
                model.insert(key, Some(value));
            }
        }
    }
    for world in &mut namespace.groups {
        world.at(5000);
    }
    model
}

#[test]
fn pages_equal_a_sorted_map_for_any_prefix_bounds_and_direction() {
    for seed in 0..12 {
        let random = &mut TestRng::from_seed(RngAlgorithm::ChaCha, &[seed; 32]);
        let policy = if seed % 2 == 0 { &BY_KEY } else { &*BY_PREFIX };
        let mut namespace = Namespace::new(policy, 1 + u32::from(seed) % 3, seed % 4 < 2);
        let model = fill(&mut namespace, random);
        for _ in 0..40 {
            let mut options = with_values(tagged_word(random, 2));
            let is_fixed = policy.options.routing.slot_of_prefix(&options.prefix).is_some();
            options.reverse = is_fixed && random.random_bool(0.5);
            options.count = random.random_range(1..40);
            options.ty = random.random_bool(0.5).then_some(Type::String);
            options.from = random.random_bool(0.3).then(|| word(random, 2));
            options.to = random.random_bool(0.3).then(|| word(random, 2));
            options.after = random.random_bool(0.3).then(|| tagged_word(random, 4));
            let is_wanted = |(key, value): &Item| {
                let Some(rest) = key.strip_prefix(&options.prefix[..]) else { return false };
                let is_after = |after| if options.reverse { key < after } else { key > after };
                options.from.as_deref().is_none_or(|from| rest >= from)
                    && options.to.as_deref().is_none_or(|to| rest < to)
                    && options.after.as_ref().is_none_or(is_after)
                    && (options.ty.is_none() || value.is_some())
            };
            let mut expected: Vec<Item> = model.clone().into_iter().filter(is_wanted).collect();
            if options.reverse {
                expected.reverse();
            }
            assert_eq!(RangeOptions::parse(&options.to_args()).as_ref(), Ok(&options));
            assert_eq!(namespace.pages(options.clone()).0, expected, "seed {seed}: {options:?}");
        }
    }
}

/// The cursor and the keys of a reply to SCAN.
fn step(reply: Reply) -> (String, Vec<Reply>) {
    let Reply::Array(parts) = reply else { panic!("{reply:?}") };
    let [Reply::Bulk(next), Reply::Array(keys)] = &parts[..] else { panic!("{parts:?}") };
    (String::from_utf8_lossy(next).into_owned(), keys.clone())
}

#[test]
fn a_prefix_that_fixes_the_slot_reads_only_its_own_rows() {
    for (policy, start) in [(&*BY_PREFIX, "cpu:"), (&BY_KEY, "{cpu}")] {
        let mut namespace = Namespace::new(policy, 1, false);
        for number in 0..3000 {
            for key in [format!("{start}{number:04}"), format!("other{number}")] {
                namespace.write(&[b"SET", key.as_bytes(), b"v"]);
            }
        }
        let expected = Vec::from_iter((1700..1800).map(|it| Reply::bulk(format!("{start}{it}"))));
        let found = Reply::Array(expected.clone());
        for (line, reply) in [
            (format!("FLOTILLA RANGE {start}17"), Reply::Array(vec![Reply::Null, found.clone()])),
            (format!("KEYS {start}17*"), found),
        ] {
            assert_eq!(namespace.line(&line), reply);
            assert_eq!(namespace.groups[0].rows_read, 100, "{line}");
        }
        // Without remembered cursors, as on another node, each step first searches for its key.
        let (mut cursor, mut keys) = ("0".to_owned(), Vec::new());
        while keys.is_empty() || cursor != "0" {
            let (next, more) = step(namespace.line(&format!("SCAN {cursor} MATCH {start}17*")));
            assert!(!more.is_empty() && namespace.groups[0].rows_read <= 102);
            keys.extend(more);
            cursor = next;
        }
        assert_eq!(keys, expected);
    }
}

#[test]
fn a_merge_of_slots_skips_most_rows_of_large_slots() {
    let mut namespace = Namespace::new(&BY_KEY, 1, false);
    for (tag, number) in (0..10).flat_map(|tag| (0..300).map(move |number| (tag, number))) {
        for start in ["a", "m", "z"] {
            namespace.write(&[b"SET", format!("{start}{number:03}{{{tag}}}").as_bytes(), b"v"]);
        }
    }
    let mut options = with_values("m");
    options.count = 10;
    let names: Vec<Bytes> = namespace.page(&options).items.into_iter().map(|it| it.0).collect();
    assert_eq!(names, Vec::from_iter((0..10).map(|tag| format!("m000{{{tag}}}"))));
    assert!(namespace.groups[0].rows_read < 400, "{}", namespace.groups[0].rows_read);
}

#[test]
fn large_values_and_deleted_keys_end_a_page_early() {
    for policy in [&*BY_PREFIX, &BY_KEY] {
        let mut namespace = Namespace::new(policy, 2, true);
        for (key, mebibytes) in [("big:1", 3), ("big:2", 3), ("big:3", 3), ("big:4", 9)] {
            namespace.write(&[b"SET", key.as_bytes(), &vec![b'v'; mebibytes << 20]]);
        }
        let (items, pages) = namespace.pages(with_values("big:"));
        assert_eq!((items.len(), pages), (4, 3));

        let mut namespace = Namespace::new(policy, 1, true);
        for key in (0..=20_000).map(|number| format!("gone:{number:05}")) {
            namespace.write(&[b"SET", key.as_bytes(), b"v", b"PX", b"1000"]);
        }
        namespace.write(&[b"SET", b"gone:last", b"v"]);
        namespace.groups[0].at(5000);
        let last = (Bytes::from("gone:last"), Some(Bytes::from("v")));
        assert_eq!(namespace.pages(with_values("gone:")), (vec![last], 2));
    }
}

#[test]
fn bad_arguments_name_their_cause() {
    let mut namespace = Namespace::new(&BY_PREFIX, 1, false);
    for (rest, cause) in [
        ("a: AFTER", "syntax error"),
        ("a: MATCH x", "syntax error"),
        ("a: COUNT 0", "between 1 and 10000"),
        ("a: COUNT 10001", "between 1 and 10000"),
        ("a: COUNT x", "between 1 and 10000"),
        ("a: TYPE json", "TYPE must be"),
        ("a REV", "fixes the slot"),
    ] {
        let reply = namespace.line(&format!("FLOTILLA RANGE {rest}"));
        let Reply::Error(line) = reply else { panic!("{rest}: {reply:?}") };
        assert!(String::from_utf8_lossy(&line).contains(cause), "{rest}: {line:?}");
    }
}
