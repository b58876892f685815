//! A standalone node refuses damaged data, and `flotilla node repair` salvages it.

use super::{files, flip, largest_table, missing, newest_log, used, write};
use crate::harness::{Node, Server, copy, flotilla, light, output_text};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

const KEYS: usize = 2000;

/// The data directory of a node that is started several times.
struct DataDir {
    dir: PathBuf,
    temp: tempfile::TempDir,
}

impl DataDir {
    fn new() -> DataDir {
        let temp = tempfile::tempdir().unwrap();
        DataDir { dir: temp.path().join("node"), temp }
    }

    fn start(&self) -> Node {
        Node::with(&["--partitions", "4"]).data(&self.dir).spawn()
    }

    /// The node exits, and names the file and the command that repairs it.
    fn exits_naming(&self, file: &Path) {
        let mut node = self.start();
        let status = node.process.wait();
        let output = node.process.output();
        let command = format!("`flotilla node repair --dir {}`", self.dir.display());
        assert_eq!(status.code(), Some(1), "{output}");
        assert!(output.contains(file.to_str().unwrap()) && output.contains(&command), "{output}");
    }

    fn repair(&self, more: &[&str]) -> String {
        let output =
            flotilla(&[&["node", "repair", "--dir", self.dir.to_str().unwrap()], more].concat());
        let text = output_text(&output);
        assert!(output.status.success(), "{text}");
        assert_eq!(output.stdout.starts_with(b"dry run"), text.contains("with --yes"), "{text}");
        text
    }

    /// Repairs, and returns the keys that are missing afterwards. The node takes writes again.
    fn missing_after_repair(&self) -> Vec<usize> {
        self.repair(&["--yes"]);
        let node = self.start();
        write(&mut node.redis(), KEYS..KEYS + 20);
        missing(&mut node.redis(), 0..KEYS + 20)
    }
}

#[test]
fn a_standalone_node_refuses_a_damaged_log_until_it_is_repaired_but_not_a_torn_one() {
    let _machine = light();
    let data = DataDir::new();
    let mut node = data.start();
    write(&mut node.redis(), 0..KEYS);
    node.process.kill();
    let (log, good) = (newest_log(&data.dir), data.temp.path().join("good"));
    files(&data.dir.join("log"), ".spare")
        .iter()
        .for_each(|file| std::fs::remove_file(file).unwrap());
    copy(&data.dir, &good);
    let end = used(&log);
    let open = || std::fs::File::options().write(true).open(&log).unwrap();

    open().set_len(end - 10).unwrap();
    data.exits_naming(&log);
    std::fs::remove_dir_all(data.dir.join("log")).unwrap();
    data.exits_naming(&data.dir.join("log"));

    // The right files are back, with the start of a batch that was never acknowledged.
    copy(&good.join("log"), &data.dir.join("log"));
    open()
        .write_all_at(
            &[&[0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0, 0, 8, 0][..], &[7; 600]].concat(),
            end + 4,
        )
        .unwrap();
    let mut node = data.start();
    assert_eq!(missing(&mut node.redis(), 0..KEYS), [0; 0]);
    node.process.kill();
    assert!(data.repair(&[]).contains("no damage found"));

    std::fs::remove_dir_all(&data.dir).unwrap();
    copy(&good, &data.dir);
    // In a value, so that an entry is lost and not only a checksum.
    let bytes = std::fs::read(&log).unwrap();
    let lost = super::value(KEYS / 10);
    let at = bytes.windows(lost.len()).position(|found| found == lost.as_bytes()).unwrap();
    flip(&log, at as u64, 0);
    let damaged = std::fs::read(&log).unwrap();
    data.exits_naming(&log);
    let plan = data.repair(&[]);
    assert!(plan.contains("drops log entries") && plan.contains("--yes"), "{plan}");
    data.exits_naming(&log);
    assert!(std::fs::read(&log).unwrap() == damaged);
    // Only the group of the damaged entry loses writes, and only from that entry on.
    let gone = data.missing_after_repair();
    assert!(
        gone.contains(&(KEYS / 10)) && gone[0] >= KEYS / 10 && gone.len() < KEYS / 3,
        "{gone:?}"
    );
}

#[test]
fn a_standalone_node_stops_on_damaged_rows_and_a_repair_drops_no_more_than_it_must() {
    let _machine = light();
    let data = DataDir::new();
    let mut node = data.start();
    write(&mut node.redis(), 0..KEYS);
    assert!(node.process.terminate().success());
    let (table, good) = (largest_table(&data.dir), data.temp.path().join("good"));
    files(&data.dir.join("log"), ".spare")
        .iter()
        .for_each(|file| std::fs::remove_file(file).unwrap());
    copy(&data.dir, &good);
    let restore = || {
        std::fs::remove_dir_all(&data.dir).unwrap();
        copy(&good, &data.dir);
    };

    // Without a mark, as in a directory of the first release, the rows show what the log lacks.
    std::fs::remove_file(data.dir.join("log.mark")).unwrap();
    let log = newest_log(&data.dir);
    std::fs::File::options().write(true).open(&log).unwrap().set_len(used(&log) / 2).unwrap();
    data.exits_naming(&data.dir.join("log"));

    restore();
    std::fs::remove_dir_all(data.dir.join("data")).unwrap();
    let node = data.start();
    assert_eq!(missing(&mut node.redis(), 0..KEYS), [0; 0], "the whole log is replayed");
    drop(node);

    restore();
    // No client reads the block. The log still has every entry.
    flip(&table, used(&table) / 3, 3);
    data.exits_naming(&table);
    data.exits_naming(&table);
    let plan = data.repair(&[]);
    assert!(plan.contains("every write is kept") && !plan.contains("lost"), "{plan}");
    assert_eq!(data.missing_after_repair(), [0; 0]);

    restore();
    flip(&data.dir.join("data/CURRENT"), 3, 1);
    std::fs::remove_dir_all(data.dir.join("log")).unwrap();
    data.exits_naming(&data.dir.join("data"));
    assert_eq!(data.missing_after_repair(), [0; 0]);

    restore();
    flip(&table, used(&table) / 3, 3);
    std::fs::remove_dir_all(data.dir.join("log")).unwrap();
    let plan = data.repair(&[]);
    assert!(plan.contains("drops all keys in"), "{plan}");
    let gone = data.missing_after_repair();
    assert!((1..KEYS / 10).contains(&gone.len()), "{gone:?}\n{plan}");
}
