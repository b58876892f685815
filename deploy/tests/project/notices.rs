//! The third-party notices of the packages.

use std::process::Command;

#[test]
fn the_notices_cover_crates_and_the_libraries_that_they_bundle() {
    let output = Command::new("python3").arg("notices.py").output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let notices = String::from_utf8(output.stdout).unwrap();
    let sections = Vec::from_iter(notices.split(&"=".repeat(79)).skip(1));
    for (work, text) in [
        ("RocksDB,", "The LevelDB Authors"),
        ("RocksDB,", "xxHash"),
        ("Lua,", "PUC-Rio"),
        ("jemalloc,", "Jason Evans"),
        ("Zstandard,", "Meta Platforms"),
        ("LZ4,", "Yann Collet"),
        ("ring ", "Brian Smith"),
        ("parquet ", "This product includes software developed at"),
        ("object_store ", "This product includes software developed at"),
        ("openraft ", "Apache License"),
        ("mlua-sys ", "Permission is hereby granted"),
        ("uPlot ", "Leon Sorokin"),
    ] {
        let has = |it: &[&str]| it[0].contains(&format!("\n{work}")) && it[1].contains(text);
        assert!(sections.chunks(2).any(has), "{work} lacks `{text}`");
    }
    assert!(!notices.contains("\nproptest ") && !notices.contains("GNU GENERAL PUBLIC"));
}
