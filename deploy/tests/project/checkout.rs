//! What a build takes from a checkout: never stale outputs of another one, and never a key.

use std::fs::{self, File};
use std::process::Command;
use std::time::{Duration, SystemTime};

#[test]
fn the_manuals_keys_are_written_outside_the_checkout_and_stray_ones_are_ignored() {
    let page = crate::sources::read("docs/operate/kubernetes.md");
    let commands = Vec::from_iter(page.lines().filter(|line| line.contains("flotilla cert ")));
    assert!(page.contains("keys=~/") && !commands.is_empty());
    assert!(commands.iter().all(|line| line.contains("--out \"$keys/")), "{commands:?}");
    for (file, rule) in [(".gitignore", "*.key"), ("deploy/Dockerfile.dockerignore", "**/*.key")] {
        assert!(crate::sources::read(file).lines().any(|line| line == rule), "{file}");
    }
}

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
