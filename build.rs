//! Sets `cfg(static_linux)` if the build has the dependency `nix`, through which `src/clock.rs` then reads
//! the clock. The condition is the manifest's.
//!
//! The source cannot test `crt-static` itself. Bazel and `cargo rustc` pass that flag to the compiler
//! without considering it when they choose the dependencies, and they do not show it to this script.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-check-cfg=cfg(static_linux)");
    if has_cfg("TARGET_OS", "linux")
        && (has_cfg("TARGET_ENV", "musl") || has_cfg("TARGET_FEATURE", "crt-static"))
    {
        println!("cargo::rustc-cfg=static_linux");
    }
}

fn has_cfg(key: &str, value: &str) -> bool {
    env::var(format!("CARGO_CFG_{key}")).is_ok_and(|values| values.split(',').any(|it| it == value))
}
