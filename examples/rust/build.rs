// SPDX-License-Identifier: Apache-2.0

//! Lets the program find the libraries at run time in the folder where the crate found them.

fn main() {
    let dir = std::env::var("DEP_RAFTGUARD_LIBDIR").expect("the crate raftguard names its folder");
    println!("cargo:rustc-link-arg=-Wl,-rpath,{dir}");
}
