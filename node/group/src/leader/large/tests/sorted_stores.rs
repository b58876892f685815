//! SORT and the geo searches with STORE.

use super::{commit, contents, filled, has_pieces, peer_of, write_during};
use crate::testing::Solo;

const WEIGHTED: &[&str] = &["RPUSH a #", "SET w# #", "HSET h# f #"];

/// The reply and the keys after a command that must proceed in steps.
fn in_steps(solo: &mut Solo, line: &str) -> (String, Vec<Option<String>>) {
    assert_eq!(solo.attempt(line), None, "{line} is large");
    let reply = commit(solo, line);
    solo.finish_steps();
    assert!(!has_pieces(solo), "{line}");
    (reply, contents(solo))
}

fn assert_as_one_write(lines: &[&str], line: &str) {
    for synced in [false, true] {
        let whole = &mut filled(synced, lines);
        let expected = (whole.line(line), contents(whole));
        assert_eq!(in_steps(&mut filled(synced, lines), line), expected, "{lines:?}: {line}");
    }
}

#[test]
fn sort_stores_the_same_in_steps_as_in_one_write() {
    for source in ["RPUSH a # -# #.0", "SADD a # -# #.0", "ZADD a 1 # # -# 3 #.0"] {
        for options in [
            "DESC",
            "ALPHA LIMIT 3 20",
            "BY w*",
            "BY h*->f ALPHA DESC",
            "BY w* LIMIT 4 5 GET # GET h*->f GET none GET w*",
            "BY w* LIMIT 99 5",
            "BY w* LIMIT 0 0",
            "BY h*->f", // not a number
            "BY none",
            "BY none DESC LIMIT 2 7 GET w* GET #",
            "BY none LIMIT 22 99",
        ] {
            let lines = [source, "SET w# -#", "HSET h# f same"];
            assert_as_one_write(&lines, &format!("SORT a {options} STORE d"));
        }
    }
    assert_as_one_write(WEIGHTED, "SORT a BY none LIMIT 99 9 STORE d");
}

#[test]
fn geo_searches_store_the_same_in_steps_as_in_one_write() {
    let places = ["GEOADD a # 1 m# # 1 n# -# 1 o# # -2 p# -# -3 q# 1 # r# 2 -# s#"];
    for line in [
        "GEOSEARCHSTORE d a FROMLONLAT 0 0 BYBOX 900 700 km DESC STOREDIST",
        "GEOSEARCHSTORE d a FROMLONLAT 0 0 BYRADIUS 2000 km COUNT 40 ANY ASC",
        "GEORADIUS a 0 0 2000 km COUNT 9 DESC STORE d",
        "GEORADIUS a 0 0 500 mi COUNT 999 STOREDIST d",
        "GEORADIUSBYMEMBER a n3 2000 km COUNT 1 STORE a",
    ] {
        assert_as_one_write(&places, line);
    }
}

#[test]
fn a_result_beyond_one_entry_is_refused_only_in_a_transaction() {
    let target = "t".repeat(60_000);
    let places: Vec<String> = (0..400).map(|number| format!("1 1 {number}")).collect();
    for line in [
        "SORT a STORE @",
        "GEOSEARCHSTORE @ a FROMLONLAT 1 1 BYRADIUS 1 km",
        "GEORADIUS a 1 1 1 km COUNT 400 STORE @",
    ] {
        let (solo, line) = (&mut Solo::new(false), line.replace('@', &target));
        solo.line(&format!("GEOADD a {}", places.join(" ")));
        let before = solo.rows.clone();
        assert!(solo.transact(Vec::new(), &[line.as_str()]).contains("20971520 bytes"));
        assert_eq!(solo.rows, before);
        assert_eq!(solo.attempt(&line), None);
        (0..200).for_each(|_| solo.step());
        assert_eq!(commit(solo, &line), ":400");
    }
}

#[test]
fn writes_to_the_keys_of_a_pattern_wait() {
    let (solo, sort) = (&mut filled(false, WEIGHTED), "SORT a BY w* GET h*->f STORE d");
    assert_eq!(solo.attempt(sort), None);
    assert_eq!((solo.attempt("SET w1 99"), solo.attempt("DEL h1")), (None, None));
    assert_eq!(solo.line("GET w1"), "$1 1");
    assert_eq!(solo.line("SET other v"), "+OK");
    assert_eq!(commit(solo, sort), ":10");
    assert_eq!(solo.line("SET w1 99"), "+OK");
}

fn first_after(solo: &mut Solo, sort: &str) -> String {
    assert_eq!(commit(solo, sort), ":10");
    solo.finish_steps();
    assert!(!has_pieces(solo));
    solo.line("LINDEX d 0")
}

#[test]
fn a_weight_that_expires_before_the_commit_is_not_used() {
    let sort = "SORT a BY h*->f STORE d";
    for expire in ["PEXPIREAT h3 90000", "HPEXPIREAT h3 90000 FIELDS 1 f"] {
        let solo = &mut filled(false, WEIGHTED);
        solo.line(expire);
        assert_eq!(solo.attempt(sort), None);
        (0..20).for_each(|_| solo.step());
        solo.wall_ms = 90_001;
        assert_eq!(solo.attempt(sort), None);
        assert_eq!(first_after(solo, sort), "$1 3", "{expire}");
    }
}

#[test]
fn weights_from_another_region_are_used_and_starve_no_sort() {
    let sort = "SORT a BY w* STORE d";
    for writes in [1, 4] {
        let east = &mut filled(true, WEIGHTED);
        let west = &mut peer_of(east);
        for number in 1..=writes {
            write_during(east, sort, west, &format!("SET w{number} 99"));
        }
        assert_eq!(first_after(east, sort), format!("$1 {}", writes + 1));
    }
}

#[test]
fn a_weight_that_an_earlier_large_command_commits_is_used() {
    let (rename, sort) = ("RENAME b h1", "SORT a BY h*->f STORE d");
    let solo = &mut filled(false, &["RPUSH a #", "HSET h# f #", "HSET b e# 0 f 99"]);
    assert_eq!((solo.attempt(rename), solo.attempt(sort)), (None, None));
    assert_eq!(commit(solo, rename), "+OK");
    assert_eq!(first_after(solo, sort), "$1 2");
}
