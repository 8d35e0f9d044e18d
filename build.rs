//! Sets `cfg(static_linux)` if the build has the dependency `nix`, through which `src/clock.rs` then reads
//! the clock. The condition is the manifest's.
//!
//! The source cannot test that condition itself, because the compiler can see another target than the one for
//! which the dependencies were chosen. `cargo rustc` can pass `crt-static` to the compiler alone, and Bazel
//! chooses the dependencies for musl as for glibc. Such a build works, but makes a system call for each reading.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-check-cfg=cfg(static_linux)");
    // Bazel imitates most of Cargo's variables, but not this one.
    let is_cargo = env::var_os("CARGO_MAKEFLAGS").is_some();
    let is_static = has_cfg("TARGET_ENV", "musl") || has_cfg("TARGET_FEATURE", "crt-static");
    if is_cargo && is_static && has_cfg("TARGET_OS", "linux") {
        println!("cargo::rustc-cfg=static_linux");
    }
}

fn has_cfg(key: &str, value: &str) -> bool {
    env::var(format!("CARGO_CFG_{key}")).is_ok_and(|values| values.split(',').any(|it| it == value))
}
