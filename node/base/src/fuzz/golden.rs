//! Compares the samples of fuzz targets with golden bytes.

use super::Fuzzer;
use std::collections::BTreeMap;

/// Checks the targets that `golden` names. It has one line for each of their samples, in order: the
/// target's name, a colon, a space, and the bytes in hexadecimal without a checksum.
///
/// # Panics
///
/// If a target is missing, or its samples have other bytes.
pub fn assert_pinned(fuzzer: &Fuzzer, golden: &str) {
    let mut pinned: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for line in golden.lines() {
        let (name, hex) = line.split_once(": ").expect("a name and bytes");
        pinned.entry(name).or_default().push(hex);
    }
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    for (name, expected) in pinned {
        let target = fuzzer.targets.iter().filter(|target| target.name == name);
        let samples: Vec<_> = target.flat_map(|it| &it.corpus).map(|it| hex(it)).collect();
        assert_eq!(samples, expected, "the samples of `{name}`");
    }
}
