//! A standalone node refuses damaged data, and `flotilla node repair` salvages it.

use super::{files, flip, largest_table, missing, newest_log, used, write};
use crate::harness::{Process, Redis, copy, eventually, flotilla, free_ports, light, said};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

const KEYS: usize = 2000;

struct Standalone {
    dir: PathBuf,
    port: u16,
    temp: tempfile::TempDir,
}

impl Standalone {
    fn new() -> Standalone {
        let temp = tempfile::tempdir().unwrap();
        Standalone { dir: temp.path().join("node"), port: free_ports(3), temp }
    }

    fn start(&self) -> Process {
        let (dir, port) = (self.dir.to_str().unwrap(), self.port.to_string());
        let log = self.temp.path().join("output");
        let _ = std::fs::remove_file(&log);
        Process::start(
            &["node", "--standalone", "--partitions", "4", "--dir", dir, "--port", &port],
            &log,
        )
    }

    fn redis(&self) -> Redis {
        Redis::new(&format!("127.0.0.1:{}", self.port))
    }

    /// The node exits, and names the file and the command that repairs it.
    fn exits_naming(&self, file: &Path) {
        let mut process = self.start();
        let status =
            eventually("the node exits", || process.ended().ok_or_else(|| process.output()));
        let output = process.output();
        let command = format!("`flotilla node repair --dir {}`", self.dir.display());
        assert_eq!(status.code(), Some(1), "{output}");
        assert!(output.contains(file.to_str().unwrap()) && output.contains(&command), "{output}");
    }

    fn repair(&self, more: &[&str]) -> String {
        let output =
            flotilla(&[&["node", "repair", "--dir", self.dir.to_str().unwrap()], more].concat());
        assert!(output.status.success(), "{}", said(&output));
        said(&output)
    }

    /// Repairs, and returns the keys that are missing afterwards. The node takes writes again.
    fn missing_after_repair(&self) -> Vec<usize> {
        self.repair(&["--yes"]);
        let _process = self.start();
        write(&mut self.redis(), KEYS..KEYS + 20);
        missing(&mut self.redis(), 0..KEYS + 20)
    }
}

#[test]
fn a_standalone_node_refuses_a_damaged_log_until_it_is_repaired_but_not_a_torn_one() {
    let _machine = light();
    let node = Standalone::new();
    let mut process = node.start();
    write(&mut node.redis(), 0..KEYS);
    process.kill();
    let (log, good) = (newest_log(&node.dir), node.temp.path().join("good"));
    files(&node.dir.join("log"), ".spare")
        .iter()
        .for_each(|file| std::fs::remove_file(file).unwrap());
    copy(&node.dir, &good);
    let end = used(&log);
    let open = || std::fs::File::options().write(true).open(&log).unwrap();

    open().set_len(end - 10).unwrap();
    node.exits_naming(&log);
    std::fs::remove_dir_all(node.dir.join("log")).unwrap();
    node.exits_naming(&node.dir.join("log"));

    // The right files are back, with the start of a batch that was never acknowledged.
    copy(&good.join("log"), &node.dir.join("log"));
    open()
        .write_all_at(
            &[&[0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0, 0, 8, 0][..], &[7; 600]].concat(),
            end + 4,
        )
        .unwrap();
    let mut process = node.start();
    assert_eq!(missing(&mut node.redis(), 0..KEYS), [0; 0]);
    process.kill();
    assert!(node.repair(&[]).contains("no damage found"));

    std::fs::remove_dir_all(&node.dir).unwrap();
    copy(&good, &node.dir);
    // In a value, so that an entry is lost and not only a checksum.
    let bytes = std::fs::read(&log).unwrap();
    let lost = super::value(KEYS / 10);
    let at = bytes.windows(lost.len()).position(|found| found == lost.as_bytes()).unwrap();
    flip(&log, at as u64, 0);
    let damaged = std::fs::read(&log).unwrap();
    node.exits_naming(&log);
    let plan = node.repair(&[]);
    assert!(plan.contains("drops log entries") && plan.contains("--yes"), "{plan}");
    node.exits_naming(&log);
    assert!(std::fs::read(&log).unwrap() == damaged);
    // Only the group of the damaged entry loses writes, and only from that entry on.
    let gone = node.missing_after_repair();
    assert!(
        gone.contains(&(KEYS / 10)) && gone[0] >= KEYS / 10 && gone.len() < KEYS / 3,
        "{gone:?}"
    );
}

#[test]
fn a_standalone_node_stops_on_damaged_rows_and_a_repair_drops_no_more_than_it_must() {
    let _machine = light();
    let node = Standalone::new();
    let mut process = node.start();
    write(&mut node.redis(), 0..KEYS);
    assert!(process.terminate().success());
    let (table, good) = (largest_table(&node.dir), node.temp.path().join("good"));
    files(&node.dir.join("log"), ".spare")
        .iter()
        .for_each(|file| std::fs::remove_file(file).unwrap());
    copy(&node.dir, &good);
    let restore = || {
        std::fs::remove_dir_all(&node.dir).unwrap();
        copy(&good, &node.dir);
    };

    // Without a mark, as in a directory of the first release, the rows show what the log lacks.
    std::fs::remove_file(node.dir.join("log.mark")).unwrap();
    let log = newest_log(&node.dir);
    std::fs::File::options().write(true).open(&log).unwrap().set_len(used(&log) / 2).unwrap();
    node.exits_naming(&node.dir.join("log"));

    restore();
    std::fs::remove_dir_all(node.dir.join("data")).unwrap();
    let process = node.start();
    assert_eq!(missing(&mut node.redis(), 0..KEYS), [0; 0], "the whole log is replayed");
    drop(process);

    restore();
    // No client reads the block. The log still has every entry.
    flip(&table, used(&table) / 3, 3);
    node.exits_naming(&table);
    node.exits_naming(&table);
    let plan = node.repair(&[]);
    assert!(plan.contains("every write is kept") && !plan.contains("lost"), "{plan}");
    assert_eq!(node.missing_after_repair(), [0; 0]);

    restore();
    flip(&node.dir.join("data/CURRENT"), 3, 1);
    std::fs::remove_dir_all(node.dir.join("log")).unwrap();
    node.exits_naming(&node.dir.join("data"));
    assert_eq!(node.missing_after_repair(), [0; 0]);

    restore();
    flip(&table, used(&table) / 3, 3);
    std::fs::remove_dir_all(node.dir.join("log")).unwrap();
    let plan = node.repair(&[]);
    assert!(plan.contains("drops all keys in"), "{plan}");
    let gone = node.missing_after_repair();
    assert!((1..KEYS / 10).contains(&gone.len()), "{gone:?}\n{plan}");
}
