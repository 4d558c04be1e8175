// SPDX-License-Identifier: Apache-2.0

//! Links raftguard and its guarded heap from RAFTGUARD_LIB_DIR, or from where pkg-config finds them.

use std::{env, process::Command};

fn installed() -> Option<String> {
    let said = Command::new("pkg-config").args(["--variable=libdir", "raftguard"]).output().ok()?;
    said.status.success().then(|| String::from_utf8_lossy(&said.stdout).trim().to_owned())
}

fn main() {
    let dir = env::var("RAFTGUARD_LIB_DIR").ok().or_else(installed);
    let dir = dir.expect("pkg-config finds no raftguard: install it, or set RAFTGUARD_LIB_DIR");
    println!("cargo:rerun-if-env-changed=RAFTGUARD_LIB_DIR");
    println!("cargo:rerun-if-env-changed=PKG_CONFIG_PATH");
    println!("cargo:rustc-link-search=native={dir}");
    println!("cargo:rustc-link-arg=-Wl,-rpath,{dir}");
    println!("cargo:libdir={dir}");
    println!("cargo:rustc-link-lib=rguard-heap");
    println!("cargo:rustc-link-lib=raftguard");
}
