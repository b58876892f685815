//! A project outside the checkout depends on the library by a git URL, and runs its example.
//!
//! It is built in `~/.cache/flotilla/library-example` with a new lock file, so it needs the crate
//! registry.

use crate::harness::{Process, alone, cache_dir, eventually, free_ports, output_text};
use flotilla_net::http_client;
use serde_json::{Value as Json, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const EXAMPLE: &str = "node/embedded/examples/kv_service";

fn run(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {}", output_text(&output));
    String::from_utf8(output.stdout).unwrap()
}

fn empty_dir(dir: PathBuf) -> PathBuf {
    if dir.exists() {
        fs::remove_dir_all(&dir).unwrap();
    }
    fs::create_dir_all(&dir).unwrap();
    dir
}

/// Commits the working tree, which may be dirty or no repository at all, into a new repository.
/// The same files give the same commit, which Cargo then does not compile again.
fn commit_checkout(repository: &Path) -> String {
    let git = |words: &[&str]| {
        let mut git = Command::new("git");
        git.current_dir("..").env("GIT_DIR", repository).env("GIT_WORK_TREE", ".");
        git.env("GIT_CONFIG_GLOBAL", "/dev/null").env_remove("GIT_INDEX_FILE");
        git.envs(["GIT_AUTHOR_DATE", "GIT_COMMITTER_DATE"].map(|it| (it, "2000-01-01T00:00:00Z")));
        run(git.args(["-c", "user.name=test", "-c", "user.email=test@localhost"]).args(words))
    };
    run(Command::new("git").args(["init", "--quiet", "--bare"]).arg(repository));
    git(&["add", "--all"]);
    git(&["commit", "--quiet", "--message", "The working tree"]);
    git(&["rev-parse", "HEAD"])
}

fn locked_version(lock: &Path, name: &str) -> String {
    let lock: toml::Table = fs::read_to_string(lock).unwrap().parse().unwrap();
    let packages = lock["package"].as_array().unwrap();
    let package = packages.iter().find(|package| package["name"].as_str() == Some(name));
    package.unwrap_or_else(|| panic!("{name} is not locked"))["version"].as_str().unwrap().into()
}

/// Builds the example as a project with the manual's dependencies and a new lock file.
fn build_outside(work: &Path) -> PathBuf {
    let repository = empty_dir(work.join("repository"));
    let commit = commit_checkout(&repository);
    let manual = fs::read_to_string("../docs/reference/library.md").unwrap();
    let tables = manual.split("```toml\n").find(|block| block.starts_with("[dependencies]"));
    let tables = tables.unwrap().split("```").next().unwrap();
    let tables = tables.replace("<repository URL>", &format!("file://{}", repository.display()));
    let project = empty_dir(work.join("project"));
    let package = "[package]\nname = \"kv_service\"\nedition = \"2024\"\n\n[workspace]\n";
    fs::write(project.join("Cargo.toml"), format!("{package}\n{tables}")).unwrap();
    fs::create_dir(project.join("src")).unwrap();
    fs::copy(format!("../{EXAMPLE}/main.rs"), project.join("src/main.rs")).unwrap();

    let target = work.join("target");
    let cargo = |words: &[&str]| {
        let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or("cargo".into()));
        cargo.current_dir(&project).env("CARGO_TARGET_DIR", &target).args(words);
        cargo.env("CARGO_PROFILE_DEV_DEBUG", "false").env("CARGO_INCREMENTAL", "0");
        // The workspace's settings are not the project's.
        cargo.env_remove("CC").env_remove("CXX");
        cargo.env_remove("ROCKSDB_LIB_DIR").env_remove("ROCKSDB_STATIC");
        cargo
    };
    run(&mut cargo(&["generate-lockfile"]));
    let (ours, theirs) = (Path::new("../Cargo.lock"), project.join("Cargo.lock"));
    for name in ["openraft", "openraft-macros", "openraft-rt", "openraft-rt-tokio"] {
        assert_eq!(locked_version(&theirs, name), locked_version(ours, name), "{name}");
    }
    for name in ["rocksdb", "librocksdb-sys"] {
        run(&mut cargo(&["update", name, "--precise", &locked_version(ours, name)]));
    }
    let rocksdb = work.join("rocksdb.toml");
    run(Command::new("../.ci/rocksdb").arg("prebuilt").arg(&rocksdb));
    if fs::read_to_string(work.join("commit")).ok().as_ref() != Some(&commit) {
        remove_own_crates(&target.join("debug/build"));
        fs::write(work.join("commit"), commit).unwrap();
    }
    run(cargo(&["build", "--config"]).arg(rocksdb));
    target.join("debug/kv_service")
}

/// Cargo would keep what it has built from each earlier commit.
fn remove_own_crates(build: &Path) {
    for entry in fs::read_dir(build).into_iter().flatten().map(Result::unwrap) {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with("flotilla-") || name == "kv_service" {
            fs::remove_dir_all(entry.path()).unwrap();
        }
    }
}

/// A GET without a body, or a POST. Repeated until it succeeds, as across an election.
fn call(address: &str, path: &str, body: Option<Json>) -> Json {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (body, limit) = (body.map(|body| body.to_string()), Duration::from_secs(30));
    eventually(path, || {
        let answer = match &body {
            Some(body) => {
                runtime.block_on(http_client::post(address, path, body.as_bytes(), limit))
            }
            None => runtime.block_on(http_client::get(address, path, limit)),
        };
        let answer = answer.map_err(|error| error.to_string())?;
        match answer.is_ok() {
            true => Ok(serde_json::from_slice(&answer.body).unwrap()),
            false => Err(String::from_utf8_lossy(&answer.body).into_owned()),
        }
    })
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_project_outside_the_checkout_builds_the_library_example_and_runs_three_nodes() {
    let _machine = alone();
    let work = cache_dir().join("library-example");
    fs::create_dir_all(&work).unwrap();
    // All checkouts share the directory.
    let lock = fs::File::create(work.join("lock")).unwrap();
    lock.lock().unwrap();
    let program = build_outside(&work);

    let (dir, first) = (tempfile::tempdir().unwrap(), free_ports(8));
    let files = [1, 2, 3].map(|number| {
        let mut text = fs::read_to_string(format!("../{EXAMPLE}/n{number}.toml")).unwrap();
        for (offset, port) in (0..).zip([8001, 8002, 8003, 7200, 7201, 7202, 7203]) {
            text = text.replace(&format!(":{port}\""), &format!(":{}\"", first + offset));
        }
        let file = dir.path().join(format!("n{number}.toml"));
        fs::write(&file, text.replace("kv-data", dir.path().to_str().unwrap())).unwrap();
        file
    });
    run(Command::new(&program).arg("certificates").arg(dir.path().join("authority")).args(&files));
    let start = |at: usize| {
        let log = files[at].with_extension("log");
        Process::start_program(&program, &["serve", files[at].to_str().unwrap()], &log)
    };
    let mut processes = [0, 1, 2].map(start);
    let http = [0, 1, 2].map(|at| format!("127.0.0.1:{}", first + at));
    for address in &http {
        call(address, "/health", None);
    }
    call(&http[0], "/batch_write", Some(json!([["a", "1"], ["b", "2"], ["c", "3"]])));
    call(&http[1], "/delete", Some(json!({"key": "c"})));
    let previous = call(&http[2], "/getset", Some(json!({"key": "a", "value": "4"})));
    assert_eq!(previous, json!({"previous": "1"}));
    for wanted in [true, false] {
        let swap = json!({"key": "b", "expected": "2", "value": "5"});
        assert_eq!(call(&http[0], "/compare_and_set", Some(swap)), json!({"set": wanted}));
    }
    assert_eq!(call(&http[1], "/prefix?prefix=", None)["items"], json!([["a", "4"], ["b", "5"]]));
    assert_eq!(call(&http[2], "/members", None).as_array().unwrap().len(), 3);
    assert_eq!(call(&http[1], "/join", Some(json!({"name": "n3"})))["state"], "active");
    // This is a debug build, so OpenRaft checks its assertions. A longer log makes new leaders
    // search for their followers' match points.
    for number in 0..100 {
        call(&http[0], "/set", Some(json!({"key": "k", "value": number.to_string()})));
    }
    for down in 0..3 {
        processes[down].kill();
        let value = format!("without n{}", down + 1);
        call(&http[(down + 1) % 3], "/set", Some(json!({"key": "k", "value": value})));
        assert_eq!(call(&http[(down + 2) % 3], "/get?key=k", None), json!({"value": value}));
        processes[down] = start(down);
        call(&http[down], "/health", None);
        assert_eq!(call(&http[down], "/get?key=k", None), json!({"value": value}));
    }
    for process in processes.iter_mut().rev() {
        assert!(process.terminate().success(), "{}", process.output());
    }
}
