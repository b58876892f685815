//! The record parser, the cut-off file and the journal.

use crate::file::RecordFile;
use crate::journal::{Entry, Journal, State};
use crate::new_file::NewFile;
use crate::record::{Record, samples, text};
use flotilla_base::time::format_time;
use rand::prelude::{RngExt, SeedableRng, StdRng};
use serde_json::{Value, json};
use std::fs;

fn put(key: &[u8], field: &[u8]) -> Value {
    json!({
        "namespace": "jobs", "key": text(key), "timestamp": "5.1@2", "op": "put", "type": "hash",
        "field": text(field), "value": "v",
    })
}

#[test]
fn any_bytes_and_times_are_read_back_and_a_truncated_record_is_refused() {
    let mut rng = StdRng::seed_from_u64(1);
    for _ in 0..5000 {
        let [key, field] = [(); 2]
            .map(|()| (0..rng.random_range(0..5)).map(|_| rng.random()).collect::<Vec<u8>>());
        let expires_ms = (rng.random::<u64>() >> rng.random_range(1..64)).max(1);
        let mut json = put(&key, &field);
        json["expires"] = format_time(expires_ms).into();
        let line = json.to_string().into_bytes();
        let Record { key: read, name, item, .. } = Record::parse(&line).unwrap();
        assert_eq!((&read[..], &name[..], item.expires_ms), (&key[..], &field[..], expires_ms));
        assert!(Record::parse(&line[..rng.random_range(0..line.len())]).is_err());
    }
}

#[test]
fn an_error_names_the_field_and_quotes_no_input() {
    let mut rng = StdRng::seed_from_u64(2);
    for sample in samples() {
        Record::parse(&sample).unwrap();
        let json: Value = serde_json::from_slice(&sample).unwrap();
        for field in json.as_object().unwrap().keys() {
            let mut wrong = json.clone();
            wrong[field] = json!({ "base64": "?" });
            assert!(Record::parse(wrong.to_string().as_bytes()).unwrap_err().contains(field));
        }
        for _ in 0..2000 {
            let mut line = sample.to_vec();
            line[rng.random_range(0..sample.len())] = rng.random();
            let error = Record::parse(&line).err().unwrap_or_default();
            assert!(error.bytes().all(|it| (b' '..=b'~').contains(&it)), "{error:?}");
        }
    }
}

#[test]
fn a_file_may_be_reordered_and_reformatted_and_an_error_names_its_line() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("cut.jsonl");
    let [a, b, c] = [put(b"x", b"1"), put(b"\xff", b"1"), put(b"x", b"2")];
    fs::write(&path, format!("\u{feff}{a}\r\n \r\n{b:#}\n{c}\n{a}")).unwrap();
    let (mut file, mut indexes) = RecordFile::open(&path).unwrap();
    for (number, key, records) in [(1, 0xff, 1), (0, b'x', 2)] {
        let mut index = indexes["jobs"].select(&[number]);
        let (saved, _) = file.next_key(&mut index).unwrap().unwrap();
        assert_eq!((saved.key[0], saved.records.len()), (key, records));
        assert!(file.next_key(&mut index).unwrap().is_none());
    }
    let keys = std::iter::from_fn(|| file.next_key(indexes.get_mut("jobs").unwrap()).unwrap());
    let keys: Vec<_> = keys.map(|(it, _)| (it.key[0], it.effective().count())).collect();
    assert_eq!(keys, [(b'x', 2), (0xff, 1)]);
    fs::write(&path, format!("{a}\n\n{{}}\n")).unwrap();
    assert_eq!(RecordFile::open(&path).err().unwrap().to_string(), "line 3: `op` is missing");
}

#[test]
fn a_file_in_another_form_is_refused_by_name() {
    let dir = tempfile::tempdir().unwrap();
    let (path, line) = (dir.path().join("cut.jsonl"), put(b"k", b"f"));
    let wide = format!("\u{feff}{line}\n");
    for (bytes, form) in [
        (Vec::from_iter(wide.encode_utf16().flat_map(u16::to_le_bytes)), "UTF-16"),
        (wide.encode_utf16().skip(1).flat_map(u16::to_be_bytes).collect(), "UTF-16"),
        (vec![0x1f, 0x8b, 8, 0], "gzip"),
        (format!("[{line}]").into_bytes(), "JSON array"),
        (format!("[\n{line}\n]").into_bytes(), "JSON array"),
        (format!("{line}\r{line}\r").into_bytes(), "CR line ends"),
    ] {
        fs::write(&path, bytes).unwrap();
        let error = RecordFile::open(&path).err().unwrap().to_string();
        assert!(error.contains(form), "{error}");
    }
}

#[test]
fn another_history_puts_only_unconfirmed_writes_in_doubt() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("journal");
    let mut journal = Journal::open(&path, true).unwrap();
    for (namespace, id) in [("a", 1), ("b", 2)] {
        journal.begin(namespace, 10);
        journal.add(id, Entry::of(State::Applied));
    }
    journal.confirm("a").unwrap();
    drop(journal);
    for (history, state) in [(10, State::Applied), (11, State::Sent), (11, State::Sent)] {
        let mut journal = Journal::open(&path, true).unwrap();
        journal.begin("a", history);
        journal.begin("b", history);
        journal.sync().unwrap();
        assert_eq!([journal.state(1), journal.state(2)], [State::Applied, state]);
    }
}

#[test]
fn an_existing_file_is_never_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("cut.jsonl");
    let [mut first, empty, abandoned] = [(); 3].map(|()| NewFile::create(&path).unwrap());
    fs::write(&path, "earlier").unwrap();
    first.write(&json!(1)).unwrap();
    drop(abandoned);
    for (file, name, text) in [(first, "cut.jsonl.1", "1\n"), (empty, "cut.jsonl.2", "")] {
        assert!(file.finish().unwrap().file.ends_with(name));
        assert_eq!(fs::read_to_string(dir.path().join(name)).unwrap(), text);
    }
    assert_eq!(fs::read_to_string(&path).unwrap(), "earlier");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 3);
    assert_eq!(crate::earlier_files(&path), [path, dir.path().join("cut.jsonl.1")]);
}

#[test]
fn an_unfinished_file_has_no_name_that_a_kill_could_leave_behind() {
    let dir = tempfile::tempdir().unwrap();
    let mut file = NewFile::create(&dir.path().join("cut.jsonl")).unwrap();
    file.write(&json!(1)).unwrap();
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    assert_eq!(fs::read_to_string(file.finish().unwrap().file).unwrap(), "1\n");
}

#[test]
fn a_file_that_exceeds_its_limit_fails_and_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let mut file = NewFile::create(&dir.path().join("cut.jsonl")).unwrap();
    file.bytes_max = 3;
    file.write(&json!(10)).unwrap();
    assert!(file.write(&json!(1)).unwrap_err().to_string().contains("only 3 bytes"));
    drop(file);
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[test]
fn a_journal_has_one_writer_survives_a_torn_entry_and_refuses_damage() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("journal");
    let refusal = || Journal::open(&path, true).err().unwrap().to_string();
    let sent = Entry { state: State::Sent, is_last: true, records: 1, before: 2, after: 3 };
    let mut journal = Journal::open(&path, true).unwrap();
    journal.add(7, sent);
    journal.add(7, Entry { state: State::Applied, ..sent });
    journal.sync().unwrap();
    assert!(refusal().contains("is using it"));
    drop(journal);
    let mut bytes = fs::read(&path).unwrap();
    fs::write(&path, &bytes[..bytes.len() - 1]).unwrap();
    assert_eq!(Journal::open(&path, true).unwrap().earlier(7), Some(sent));
    for (at, error) in [(40, "damaged"), (0, "not a journal")] {
        bytes[at] ^= 1;
        fs::write(&path, &bytes).unwrap();
        assert!(refusal().contains(error));
    }
}
