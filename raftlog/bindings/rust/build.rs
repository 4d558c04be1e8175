// SPDX-License-Identifier: Apache-2.0

//! Links raftguard and its guarded heap from RAFTGUARD_LIB_DIR, or from where pkg-config finds them.

use std::{env, path::Path, process::Command};

fn pkg_config(command: &mut Command) -> Result<String, String> {
    let said = command.output().map_err(|error| format!("pkg-config: {error}"))?;
    let text = |bytes| String::from_utf8_lossy(bytes).trim().to_owned();
    said.status.success().then(|| text(&said.stdout)).ok_or_else(|| text(&said.stderr))
}

fn link(library: &str) {
    println!("cargo:rustc-link-lib={library}");
}

/// The linker drops the first three libraries from a program that does not use `Program`. `make lib`
/// does not build the first, and such a program must also link on a machine without the others.
fn link_node(dir: &str) {
    let exist = Command::new("pkg-config").args(["--exists", "libmicrohttpd", "libuv"]).status();
    let are_missing = matches!(exist, Ok(status) if !status.success());
    if Path::new(dir).join("libraftguard-main.a").exists() && !are_missing {
        link("raftguard-main");
        link("microhttpd");
        link("uv");
    }
    link("raftguard");
}

/// The test library is static, and only pkg-config knows what it needs.
fn link_test_node(dir: &str, package: &str) {
    let path = format!("{dir}/pkgconfig:{dir}:{}", env::var("PKG_CONFIG_PATH").unwrap_or_default());
    let arguments = ["--libs", package, "libmicrohttpd"];
    let flags = pkg_config(Command::new("pkg-config").env("PKG_CONFIG_PATH", path).args(arguments));
    for flag in flags.unwrap_or_else(|why| panic!("{why}")).split_whitespace() {
        let archive = flag.strip_prefix("-l:lib").and_then(|name| name.strip_suffix(".a"));
        if let Some(library) = archive.or_else(|| flag.strip_prefix("-l")) {
            link(library);
        } else if let Some(folder) = flag.strip_prefix("-L") {
            println!("cargo:rustc-link-search=native={folder}");
        }
    }
}

/// ASan replaces `malloc` itself, so the guarded heap is left out.
fn link_asan_node(dir: &str) {
    if !env::var("CARGO_ENCODED_RUSTFLAGS").unwrap_or_default().contains("sanitizer=address") {
        println!(
            "cargo:warning=ASan will not check the code in Rust: build with the crate's asan.sh"
        );
    }
    println!("cargo:rustc-link-search=native={dir}/asan"); // A checkout has the library there.
    link("asan");
    link_test_node(dir, "raftguard-asan");
    link("ubsan");
}

fn main() {
    let installed =
        |_| pkg_config(Command::new("pkg-config").args(["--variable=libdir", "raftguard"]));
    let dir = env::var("RAFTGUARD_LIB_DIR").or_else(installed);
    let dir = dir.expect("pkg-config finds no raftguard: install it, or set RAFTGUARD_LIB_DIR");
    println!("cargo:rerun-if-env-changed=RAFTGUARD_LIB_DIR");
    println!("cargo:rerun-if-env-changed=PKG_CONFIG_PATH");
    println!("cargo:rustc-link-search=native={dir}");
    println!("cargo:rustc-link-arg=-Wl,-rpath,{dir}");
    println!("cargo:libdir={dir}");
    if env::var_os("CARGO_FEATURE_ASAN").is_some() {
        return link_asan_node(&dir);
    }
    link("rguard-heap");
    match env::var_os("CARGO_FEATURE_TEST_NODE") {
        Some(_) => link_test_node(&dir, "raftguard-test-node"),
        None => link_node(&dir),
    }
}
