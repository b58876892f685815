//! `.ci/setup`, `.ci/profile` and the Makefile on simulated systems, whose programs are in one prefix.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::Command;
use tempfile::TempDir;

const UTILITIES: [&str; 10] =
    ["bash", "cat", "cut", "dirname", "grep", "head", "realpath", "sed", "sort", "uname"];

struct System(TempDir);

impl System {
    /// One that can build Flotilla, with libclang where Fedora has it.
    fn new() -> System {
        let system = System(tempfile::tempdir().unwrap());
        for file in ["bin/clang", "lib64/libclang.so.19", "include/google/protobuf/any.proto"] {
            system.add(file, "");
        }
        ["clang", "mold", "ccache", "protoc"].iter().for_each(|name| system.program(name, ""));
        system.program("cargo", "cargo 1.999.0");
        let path = std::env::var_os("PATH").unwrap();
        for name in UTILITIES {
            let found = std::env::split_paths(&path).map(|it| it.join(name)).find(|it| it.exists());
            symlink(found.unwrap(), system.0.path().join("bin").join(name)).unwrap();
        }
        system
    }

    fn remove(&self, file: &str) {
        fs::remove_file(self.0.path().join(file)).unwrap();
    }

    fn add(&self, file: &str, text: &str) {
        let path = self.0.path().join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        // In another process: a descriptor that a parallel test's child inherits would block `exec`.
        let write = ["-c", "printf %s \"$1\" >\"$0\"", path.to_str().unwrap(), text];
        assert!(Command::new("sh").args(write).status().unwrap().success());
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    fn program(&self, name: &str, output: &str) {
        self.add(&format!("bin/{name}"), &format!("#!/bin/sh\necho '{output}'\n"));
    }

    /// Whether a script succeeds, and what it says.
    fn run(&self, line: &str, variables: &[(&str, &str)]) -> (bool, String) {
        let mut script = Command::new(self.0.path().join("bin/bash"));
        script.args(line.split(' ')).env_clear().env("PATH", self.0.path().join("bin"));
        let output = script.envs(variables.iter().copied()).output().unwrap();
        (output.status.success(), String::from_utf8(output.stderr).unwrap())
    }
}

const BUILD: &str = "../.ci/setup build";

#[test]
fn setup_goes_on_without_apt_if_only_optional_packages_are_missing() {
    let (goes_on, said) = System::new().run(BUILD, &[]);
    assert!(goes_on && said.ends_with("optional: libjemalloc-dev redis-tools\n"), "{said}");
}

#[test]
fn setup_stops_after_a_refusal_of_sudo_only_if_a_required_package_is_missing() {
    let system = System::new();
    system.program("apt-get", "");
    system.program("id", "1000");
    system.add("bin/sudo", "#!/bin/sh\nexit 1\n");
    assert!(system.run(BUILD, &[]).0);
    system.remove("bin/mold");
    let (goes_on, said) = system.run(BUILD, &[]);
    assert!(!goes_on && said.contains("apt-get install mold libjemalloc-dev"), "{said}");
}

#[test]
fn setup_names_all_that_is_missing_or_too_old_at_once() {
    let system = System::new();
    system.remove("bin/mold");
    system.program("cargo", "cargo 1.63.0");
    system.program("node", "v16.20.2");
    system.program("redis-server", "Redis server v=6.0.16 sha=0");
    let (goes_on, said) = system.run("../.ci/setup test", &[]);
    assert!(!goes_on);
    for part in ["here is 1.63.0", "here is 16.20.2", "here is 6.0.16", ": mold ", " chromium "] {
        assert!(said.contains(part), "{part}: {said}");
    }
    let (goes_on, said) = system.run("../.ci/setup test", &[("FLOTILLA_SKIP_SETUP", "1")]);
    assert!(goes_on && said.contains("skipped"), "{said}");
}

#[test]
fn setup_honours_the_variables_that_name_libclang_and_the_browser() {
    let system = System::new();
    system.add("opt/libclang-19.so", "");
    for (folder, is_found) in [("opt", true), ("include", false)] {
        let folder = system.0.path().join(folder);
        let (goes_on, said) = system.run(BUILD, &[("LIBCLANG_PATH", folder.to_str().unwrap())]);
        assert_eq!((goes_on, !said.contains("libclang-dev")), (is_found, is_found), "{said}");
    }
    system.program("chrome", "");
    let (_, said) = system.run("../.ci/setup test", &[("FLOTILLA_CHROMIUM", "chrome")]);
    assert!(said.contains("etcd-server") && !said.contains("chromium"), "{said}");
}

#[test]
fn setup_says_that_only_linux_works() {
    let system = System::new();
    system.remove("bin/uname");
    system.program("uname", "Darwin");
    let (goes_on, said) = system.run(BUILD, &[]);
    assert!(!goes_on && said.contains("Linux only"), "{said}");
}

#[test]
fn a_compiler_without_a_profile_builds_without_pgo_and_says_so() {
    let system = System::new();
    system.program("rustc", "rustc 1.1.0 (0 2015-06-25)");
    let (goes_on, said) = system.run("../.ci/profile flags target", &[]);
    assert!(goes_on && said.contains("without PGO"), "{said}");
}

#[test]
fn warnings_are_errors_only_with_the_tested_compiler() {
    for (version, is_tested) in [(env!("CARGO_PKG_RUST_VERSION"), true), ("1.999", false)] {
        let system = System::new();
        system.program("rustc", &format!("rustc {version}.0 (0 2027-01-01)"));
        let (bin, path) = (system.0.path().join("bin"), std::env::var("PATH").unwrap());
        let mut make = Command::new("make");
        make.args(["--dry-run", "--directory", "..", "check"]).env_remove("MAKEFLAGS");
        let output = make.env("PATH", format!("{}:{path}", bin.display())).output().unwrap();
        let [commands, said] =
            [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
        assert!(output.status.success() && commands.contains("cargo clippy"), "{said}");
        assert_eq!(commands.contains("-D warnings"), is_tested, "{commands}");
        assert_eq!(said.contains("warnings are errors only with Rust"), !is_tested, "{said}");
    }
}
