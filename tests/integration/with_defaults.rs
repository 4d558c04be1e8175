// SPDX-License-Identifier: Apache-2.0

//! This node uses the constructor of 0.9. The variable DEFAULTS replaces its number.

#![forbid(unsafe_code)]

use raftguard::{Engine, Program, DEFAULTS_0_9};
use std::{env, io, process::ExitCode};

#[derive(Default)]
struct Nothing;

impl Engine for Nothing {
    type Reply = ();

    fn apply(&mut self, _: &[u8]) {}
    fn query(&self, _: &[u8]) {}
    fn digest(&self) -> u64 {
        0
    }
    fn snapshot(&self) -> Vec<u8> {
        vec![]
    }
    fn restore(_: &[u8]) -> Option<Self> {
        None
    }
}

fn main() -> ExitCode {
    let defaults = env::var("DEFAULTS").map_or(DEFAULTS_0_9, |given| given.parse().unwrap());
    let failure = io::Error::new(io::ErrorKind::Other, "it has served");
    Program::<Nothing>::new(defaults, |_, _| Err(failure)).run()
}
