//! The memory limit that Linux control groups put on this process.
//!
//! `/proc/self/cgroup` names the process's group in each hierarchy, and `/proc/self/mountinfo` says
//! which part of that hierarchy is mounted where. A limit on any ancestor applies too, so the
//! result is the lowest one from the group up to the mount point. A file that is missing or
//! malformed sets no limit.

use std::path::{Component, Path, PathBuf};

/// cgroup v1 shows "no limit" as the largest signed number of whole pages.
const UNLIMITED_FROM: u64 = 1 << 62;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Version {
    V1,
    V2,
}

/// The memory limit of this process in bytes, if it has one.
pub fn memory_limit() -> Option<u64> {
    memory_limit_under(Path::new("/"))
}

fn memory_limit_under(root: &Path) -> Option<u64> {
    let read = |path: &Path| {
        let bytes = std::fs::read(root.join(path.strip_prefix("/").ok()?)).ok()?;
        Some(String::from_utf8_lossy(&bytes).into_owned())
    };
    let groups = read(Path::new("/proc/self/cgroup"))?;
    let mounts = read(Path::new("/proc/self/mountinfo"))?;
    let limits = |(version, directory): (Version, PathBuf)| {
        let number = |file: &str| read(&directory.join(file))?.trim().parse::<u64>().ok();
        match version {
            // Above `memory.high` the kernel throttles the process, which is as bad for a server.
            Version::V2 => [number("memory.max"), number("memory.high")],
            // The second covers ancestors that a container cannot see.
            Version::V1 => [
                number("memory.limit_in_bytes"),
                read(&directory.join("memory.stat")).and_then(|stat| inherited_limit(&stat)),
            ],
        }
    };
    let all = directories(&groups, &mounts).into_iter().flat_map(limits).flatten();
    all.filter(|bytes| *bytes < UNLIMITED_FROM).min()
}

fn inherited_limit(stat: &str) -> Option<u64> {
    stat.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit ")?.parse().ok())
}

/// The directories of the process's memory groups and of their visible ancestors.
fn directories(groups: &str, mounts: &str) -> Vec<(Version, PathBuf)> {
    let mut found = Vec::new();
    for (version, mounted, mount_point) in mounts.lines().filter_map(memory_mount) {
        let Some(group) = groups.lines().find_map(|line| group_in(version, line)) else { continue };
        // A group outside of the mounted part belongs to another mount.
        let Ok(below) = Path::new(group).strip_prefix(&mounted) else { continue };
        if below.components().all(|part| matches!(part, Component::Normal(_))) {
            found.extend(below.ancestors().map(|path| (version, mount_point.join(path))));
        }
    }
    found
}

/// The group's path, if this line of `/proc/self/cgroup` is about that version's memory hierarchy.
fn group_in(version: Version, line: &str) -> Option<&str> {
    let (_, rest) = line.split_once(':')?;
    let (controllers, path) = rest.split_once(':')?;
    let matches = match version {
        Version::V1 => lists_memory(controllers),
        Version::V2 => controllers.is_empty(),
    };
    matches.then_some(path)
}

/// Parses a line of `mountinfo`: the version, the mounted part of the hierarchy, the mount point.
fn memory_mount(line: &str) -> Option<(Version, PathBuf, PathBuf)> {
    let (mount, filesystem) = line.split_once(" - ")?;
    let mut filesystem = filesystem.split(' ');
    let version = match (filesystem.next()?, filesystem.nth(1)?) {
        ("cgroup2", _) => Version::V2,
        ("cgroup", options) if lists_memory(options) => Version::V1,
        _ => return None,
    };
    let mut paths = mount.split(' ').skip(3).map(unescape);
    Some((version, paths.next()?, paths.next()?))
}

fn lists_memory(list: &str) -> bool {
    list.split(',').any(|item| item == "memory")
}

/// `mountinfo` writes these four characters in octal.
fn unescape(path: &str) -> PathBuf {
    let escapes = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];
    escapes.iter().fold(path.to_owned(), |path, (code, plain)| path.replace(code, plain)).into()
}

/// Fuzzes the parsers with one text that serves as every file.
#[cfg(feature = "lab")]
pub fn fuzz_target() -> crate::fuzz::Target {
    let corpus = [
        "0::/a/b\n30 24 0:26 / /sys/fs/cgroup rw shared:4 - cgroup2 cgroup2 rw\n",
        "4:cpu,memory:/d/e\n9 8 0:3 /d /c\\040g rw - cgroup cgroup rw,cpu,memory\n\
         hierarchical_memory_limit 4096\n",
    ];
    let read = |bytes: &bytes::Bytes| {
        let text = String::from_utf8_lossy(bytes);
        std::hint::black_box(inherited_limit(&text));
        match directories(&text, &text).is_empty() {
            true => Err(crate::codec::DecodeError { expected: "a mounted cgroup", offset: 0 }),
            false => Ok(bytes.clone()),
        }
    };
    crate::fuzz::Target::of_bytes("cgroup files", corpus.map(bytes::Bytes::from).to_vec(), read)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    const V2_MOUNT: &str = "30 24 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw\n";
    const V1_UNLIMITED: &str = "9223372036854771712\n";

    fn limit<P: AsRef<Path>>(groups: &str, mounts: &str, files: &[(P, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &Path, text: &str| {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        write(Path::new("proc/self/cgroup"), groups);
        write(Path::new("proc/self/mountinfo"), mounts);
        files.iter().for_each(|(path, text)| write(&Path::new("sys/fs/cgroup").join(path), text));
        memory_limit_under(root.path())
    }

    #[test]
    fn v2_uses_the_tightest_limit_of_the_group_and_its_ancestors() {
        let files = [
            ("a/memory.max", "2000\n"),
            ("a/b/memory.max", "max\n"),
            ("a/b/c/memory.max", "3000\n"),
            ("a/sibling/memory.max", "5\n"),
            ("a/throttled/memory.high", "1000\n"),
        ];
        assert_eq!(limit("0::/a/b/c\n", V2_MOUNT, &files), Some(2000));
        assert_eq!(limit("0::/a/throttled\n", V2_MOUNT, &files), Some(1000));
        assert_eq!(limit("0::/other\n", V2_MOUNT, &files), None);
        assert_eq!(limit("0::/\n", V2_MOUNT, &[("memory.max", "700\n")]), Some(700), "container");
    }

    #[test]
    fn v1_finds_the_memory_controller_on_a_hybrid_host() {
        let groups = "5:cpu,cpuacct:/x\n4:memory:/a/b\n0::/a/b\n";
        let mounts = "31 30 0:27 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n\
                      32 30 0:28 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu,cpuacct\n\
                      33 30 0:29 / /sys/fs/cgroup/memory rw shared:9 - cgroup cgroup rw,memory\n";
        let mut files = vec![
            ("memory/memory.limit_in_bytes", V1_UNLIMITED),
            ("memory/a/b/memory.limit_in_bytes", V1_UNLIMITED),
        ];
        assert_eq!(limit(groups, mounts, &files), None);
        files.push(("memory/a/memory.limit_in_bytes", "4096\n"));
        assert_eq!(limit(groups, mounts, &files), Some(4096));
    }

    #[test]
    fn v1_container_sees_only_its_own_group_and_inherits_from_hidden_ancestors() {
        let groups = "4:memory:/docker/my app\n";
        let mounts =
            "9 8 0:3 /docker/my\\040app /sys/fs/cgroup/memory ro - cgroup none rw,memory\n";
        let mut files = vec![("memory/memory.limit_in_bytes", "8192\n")];
        assert_eq!(limit(groups, mounts, &files), Some(8192));
        files.push(("memory/memory.stat", "cache 1\nhierarchical_memory_limit 4096\n"));
        assert_eq!(limit(groups, mounts, &files), Some(4096));
    }

    #[test]
    fn missing_malformed_and_foreign_files_set_no_limit() {
        assert_eq!(memory_limit_under(tempfile::tempdir().unwrap().path()), None);
        assert_eq!(limit("0::/\n", V2_MOUNT, &[("memory.max", "-1\n")]), None);
        assert_eq!(limit("nonsense", V2_MOUNT, &[("memory.max", "1\n")]), None);
        assert_eq!(limit("0::/../other\n", V2_MOUNT, &[("memory.max", "1\n")]), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 64, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default()
        })]

        #[test]
        fn the_limit_is_the_minimum_along_the_path(
            levels in prop::collection::vec(("[a-z:@]{1,6}", prop::option::of(1..1u64 << 50)), 1..6)
        ) {
            let mut path = PathBuf::new();
            let mut files = Vec::new();
            for (name, bytes) in &levels {
                path.push(name);
                let text = bytes.map_or("max".to_owned(), |bytes| bytes.to_string());
                files.push((path.join("memory.max"), text));
            }
            let files: Vec<_> = files.iter().map(|(path, text)| (path, text.as_str())).collect();
            let found = limit(&format!("0::/{}\n", path.display()), V2_MOUNT, &files);
            prop_assert_eq!(found, levels.iter().filter_map(|(_, bytes)| *bytes).min());
        }

        #[test]
        fn no_group_leads_outside_of_the_mount(group in "[a-c./:]{0,12}") {
            for (_, directory) in directories(&format!("0::{group}"), V2_MOUNT) {
                prop_assert!(directory.starts_with("/sys/fs/cgroup"));
                prop_assert!(directory.components().all(|part| part != Component::ParentDir));
            }
        }
    }
}
