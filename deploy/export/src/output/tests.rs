use super::*;
use flotilla_group::testing::{GROUP, Solo};
use flotilla_topology::ids::LogId;
use flotilla_topology::slot::SlotRange;

fn open(dir: &Path) -> Output {
    Output::open(Arc::new(Directory::lock(dir).unwrap()), Format::Jsonl, Arc::default()).unwrap()
}

/// An output with the snapshot of an empty group.
fn start(dir: &Path) -> Output {
    let (mut output, cursor) = (open(dir), Cursor::new(SlotRange::ALL, Position::default(), 0));
    output.snapshot([(GROUP, cursor)].into(), &[], false).unwrap();
    output
}

fn write(output: &mut Output, solo: &mut Solo, line: &str) {
    solo.line(line);
    follow(output, solo);
}

fn follow(output: &mut Output, solo: &Solo) {
    let (known, index) = (output.state.groups[&GROUP].last.index, solo.log.len() as u64);
    let end = Position { log_id: LogId { term: 1, index }, ..Position::default() };
    let entries = (1..).zip(solo.log.iter().cloned()).skip(known as usize).collect();
    output.changes(vec![(GROUP, Tail { end, entries, ..Tail::default() })]).unwrap();
}

/// The first and the last record of each data file.
fn ranges(output: &Output) -> Vec<(u64, u64)> {
    let files = files_in(&output.dir.data(), Format::Jsonl).unwrap();
    let mut ranges: Vec<_> = files.iter().map(|(name, _)| (name.first, name.last)).collect();
    ranges.sort_unstable();
    ranges
}

#[test]
fn after_a_crash_a_file_is_published_only_if_its_rows_were_committed() {
    let (dir, mut solo) = (tempfile::tempdir().unwrap(), Solo::new(false));
    let mut output = start(dir.path());
    write(&mut output, &mut solo, "HSET k a 1");
    let (work, data, state) = (output.dir.work(), output.dir.data(), output.state.clone());
    drop(output);
    let committed = Name { first: 2, last: 3, snapshot: false, format: Format::Jsonl };
    rename(&data.join(committed.to_string()), &work, committed).unwrap();
    fs::write(work.join(Name { first: 4, last: 9, ..committed }.to_string()), "lost").unwrap();
    let mut output = open(dir.path());
    assert_eq!(output.state, state);
    write(&mut output, &mut solo, "HSET k b 2");
    assert_eq!(ranges(&output), [(1, 1), (2, 3), (4, 4)]);
    assert_eq!(files_in(&work, Format::Jsonl), Ok(Vec::new()));
}

#[test]
fn one_file_clears_a_parent_and_gives_its_keys_to_the_children() {
    let (dir, mut solo) = (tempfile::tempdir().unwrap(), Solo::new(false));
    let mut output = start(dir.path());
    ["SET a 1", "SET b 2"].iter().for_each(|line| write(&mut output, &mut solo, line));
    let start = Position { log_id: LogId { term: 1, index: 40 }, ..Position::default() };
    let child = |n: u32| Child { group: GroupId(8 + n), slots: SlotRange::partition(n, 2), start };
    output.split(GROUP, &[0, 1].map(child)).unwrap();
    drop(output);
    let output = open(dir.path());
    let cursors = output.state.groups.iter().map(|(group, it)| (group.0, it.last.index));
    assert_eq!(Vec::from_iter(cursors), [(8, 40), (9, 40)]);
    let name = Name { first: 4, last: 8, snapshot: true, format: Format::Jsonl };
    let text = fs::read_to_string(output.dir.data().join(name.to_string())).unwrap();
    let records = text.lines().map(|line| {
        let it: serde_json::Value = serde_json::from_str(line).unwrap();
        format!("{} {}", it["group_id"], it.get("key").unwrap_or(&it["op"]).as_str().unwrap())
    });
    assert_eq!(Vec::from_iter(records), ["1 clear", "8 clear", "8 b", "9 clear", "9 a"]);
}

#[test]
fn restarts_repeat_a_large_command_only_after_an_earlier_release() {
    for is_upgrade in [false, true] {
        let (dir, mut solo) = (tempfile::tempdir().unwrap(), Solo::new(false));
        let mut output = start(dir.path());
        write(&mut output, &mut solo, "SADD k 0 1 2 3 4 5 6 7 8 9");
        let (known, mut is_committed) = (output.state.last_seq, false);
        for _ in 0..12 {
            solo.step();
            let commits = !is_committed && solo.attempt("COPY k n").is_some();
            is_committed |= commits;
            follow(&mut output, &solo);
            if commits && is_upgrade {
                let mut state = serde_json::to_value(&output.state).unwrap();
                state["groups"]["1"].as_object_mut().unwrap().remove("is_exact").unwrap();
                output.rows.commit([], &to_json(&state)).unwrap();
            }
            drop(output);
            output = open(dir.path());
        }
        assert_eq!(output.state.last_seq - known, if is_upgrade { 22 } else { 11 });
    }
}

#[test]
fn changes_outlive_a_merge_and_a_lost_copy_of_the_rows_but_not_a_compaction() {
    let (dir, mut solo) = (tempfile::tempdir().unwrap(), Solo::new(false));
    let mut output = start(dir.path());
    let tidy = |output: &mut Output| {
        while output.tidy(3).unwrap().is_some() {
            output.delete_at = Some(Instant::now());
        }
        ranges(output)
    };
    ["SET a 1", "SET b 2"].iter().for_each(|line| write(&mut output, &mut solo, line));
    assert_eq!(tidy(&mut output), [(1, 1), (2, 2), (3, 3)]);
    write(&mut output, &mut solo, "DEL a");
    assert_eq!(tidy(&mut output), [(1, 1), (2, 4)]);
    drop(output);
    Directory::lock(dir.path()).unwrap().drop_rows().unwrap();
    let mut output = start(dir.path());
    assert_eq!(tidy(&mut output), [(1, 1), (2, 4), (5, 5)]);
    let cursors = std::mem::take(&mut output.state.groups);
    output.snapshot(cursors, &[], true).unwrap();
    assert_eq!(tidy(&mut output), [(6, 6)]);
}

#[test]
fn sequence_numbers_go_on_when_the_rows_and_the_files_are_gone() {
    let (dir, mut solo) = (tempfile::tempdir().unwrap(), Solo::new(false));
    let mut output = start(dir.path());
    write(&mut output, &mut solo, "SET a 1");
    let data = output.dir.data();
    drop(output);
    for _ in 0..2 {
        drop_rows(&Directory::lock(dir.path()).unwrap()).unwrap();
    }
    fs::remove_dir_all(data).unwrap();
    assert_eq!(ranges(&start(dir.path())), [(3, 3)]);
}
