//! Links the checked binary at a fixed address. Tests start it thousands of times, and its
//! relocations took a quarter of a short command's time. The optimised binary keeps ASLR.

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    if std::env::var("PROFILE").is_ok_and(|profile| profile == "debug") {
        println!("cargo:rustc-link-arg-bins=-no-pie");
    }
}
