// SPDX-License-Identifier: Apache-2.0

//! The node of tally.rs, with one thread for all clients (docs/guide/rust-async.md). After
//! `make install`, run this in a copy of the package:
//!
//! ```sh
//! cargo build --release
//! ```

mod executor;

use executor::{Connection, Executor};
use raftguard::{failpoint, Engine, Error, Listener, Program, Service};
use std::{io, net::TcpStream, process::ExitCode, time::Duration};

#[derive(Default)]
struct Tally {
    sum: u64,
}

impl Engine for Tally {
    type Reply = u64;

    fn apply(&mut self, command: &[u8]) -> u64 {
        failpoint!("sum/add", "before an amount is added");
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

async fn respond(service: &Service<Tally>, line: &str) -> String {
    let timeout = Duration::from_secs(10);
    let request = match line.parse::<u64>() {
        Ok(amount) => service.submit_async(&amount.to_le_bytes(), timeout),
        Err(_) if line == "?" => service.query_async(b"", timeout),
        Err(_) => return "ERR send a number or ?\n".into(),
    };
    match request.await {
        Ok(sum) => format!("{sum}\n"),
        Err(Error::Unknown) => "UNKNOWN whether it was applied\n".into(),
        Err(Error::Failed { why, .. }) => format!("ERR {why}\n"),
    }
}

async fn talk(service: &Service<Tally>, socket: TcpStream) -> io::Result<()> {
    let mut client = Connection::new(socket)?;
    loop {
        let line = client.read_line(4096).await?;
        if line.is_empty() {
            return Ok(());
        }
        if !line.ends_with('\n') {
            return client.write_all(b"ERR a line must end within 4096 bytes\n").await;
        }
        client.write_all(respond(service, line.trim()).await.as_bytes()).await?;
    }
}

fn serve(service: &'static Service<Tally>, listener: Listener) -> io::Result<()> {
    let executor = Executor::start()?;
    for socket in listener {
        executor.spawn(talk(service, socket));
    }
    Ok(())
}

fn main() -> ExitCode {
    // The test's command number n adds n + 1, so the sum tells whether each was applied once.
    let command = |n: u64| (n + 1).to_le_bytes().into();
    let check = |tally: &Tally, _n, count| tally.sum == count * (count + 1) / 2;
    Program::serving(serve).test(command, check).run()
}
