// SPDX-License-Identifier: Apache-2.0

//! A node that passes a failpoint of each kind twice, prints what they give, and exits.

#![forbid(unsafe_code)]

use raftguard::{failpoint, failpoint_if, failpoint_io, Engine, Program};
use std::process::{self, ExitCode};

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
    Program::<Nothing>::serving(|_, _| {
        for _ in 0..2 {
            failpoint!("own/point", "before the others");
            let fires = failpoint_if!("own/if", "a choice is made");
            let result = failpoint_io!("own/io", "a file is written");
            println!("gives {fires} {:?}", result.map_err(|error| error.raw_os_error()));
        }
        process::exit(0)
    })
    .run()
}
