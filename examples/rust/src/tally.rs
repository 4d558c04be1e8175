// SPDX-License-Identifier: Apache-2.0

//! A whole node (docs/guide/rust.md). Its engine is a sum. A client sends a number in a line, which is
//! added, or the line "?", and gets the sum. After `make install`, run this in a copy of the package:
//!
//! ```sh
//! cargo build --release
//! cargo build --bin tally --features raftguard/test-node
//! ```

use raftguard::{Engine, Listener, Program, Service};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::{net::TcpStream, process::ExitCode, thread, time::Duration};

#[derive(Default)]
struct Tally {
    sum: u64,
}

impl Engine for Tally {
    type Reply = u64;

    fn apply(&mut self, command: &[u8]) -> u64 {
        self.sum = self.sum.wrapping_add(command.try_into().map_or(0, u64::from_le_bytes));
        self.sum
    }

    fn query(&self, _question: &[u8]) -> u64 {
        self.sum
    }

    fn digest(&self) -> u64 {
        self.sum
    }

    fn snapshot(&self) -> Vec<u8> {
        self.sum.to_le_bytes().into()
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        Some(Self { sum: u64::from_le_bytes(snapshot.try_into().ok()?) })
    }
}

fn respond(service: &Service<Tally>, line: &str) -> String {
    let timeout = Duration::from_secs(10);
    let reply = match line.parse::<u64>() {
        Ok(amount) => service.submit(&amount.to_le_bytes(), timeout),
        Err(_) if line == "?" => service.query(b"", timeout),
        Err(_) => return "ERR send a number or ?\n".into(),
    };
    reply.map_or_else(|error| format!("ERR {error}\n"), |sum| format!("{sum}\n"))
}

fn talk(service: &Service<Tally>, mut client: &TcpStream) -> io::Result<()> {
    let (mut input, mut line) = (BufReader::new(client), String::new());
    while input.by_ref().take(4096).read_line(&mut line)? > 0 {
        if !line.ends_with('\n') {
            return client.write_all(b"ERR a line must end within 4096 bytes\n");
        }
        client.write_all(respond(service, line.trim()).as_bytes())?;
        line.clear();
    }
    Ok(())
}

fn serve(service: &'static Service<Tally>, listener: Listener) -> io::Result<()> {
    for client in listener {
        if let Err(error) = thread::Builder::new().spawn(move || talk(service, &client)) {
            eprintln!("tally: a client cannot be served: {error}");
        }
    }
    Ok(())
}

fn main() -> ExitCode {
    // The test's command number n adds n + 1, so the sum tells whether each was applied once.
    let command = |n: u64| (n + 1).to_le_bytes().into();
    let check = |tally: &Tally, _n, count| tally.sum == count * (count + 1) / 2;
    Program::serving(serve).test(command, check).run()
}
