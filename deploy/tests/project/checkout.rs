//! `.ci/checkout`, which keeps Cargo from reusing what it built of another checkout.

use std::fs::{self, File};
use std::process::Command;
use std::time::{Duration, SystemTime};

#[test]
fn other_contents_at_the_same_path_are_newer_than_the_last_build() {
    let root = tempfile::tempdir().unwrap();
    let (script, source) = (root.path().join(".ci/checkout"), root.path().join("lib.rs"));
    fs::create_dir(root.path().join(".ci")).unwrap();
    fs::copy("../.ci/checkout", &script).unwrap();
    let old = SystemTime::now() - Duration::from_secs(86_400);
    // As `docker build` does, this copies a file with its old time.
    let build = |text: &str| {
        fs::write(&source, text).unwrap();
        File::open(&source).unwrap().set_modified(old).unwrap();
        assert!(Command::new("bash").arg(&script).arg("target").status().unwrap().success());
        fs::metadata(&source).unwrap().modified().unwrap()
    };
    let (first, second) = (build("first"), build("second"));
    assert!(second > first);
    assert_eq!(build("second"), second, "the second build may have been interrupted");
}
