// SPDX-License-Identifier: Apache-2.0

//! A replicated `BTreeMap` on the guarded heap, with a thread for each client. After `make install`,
//! or with RAFTGUARD_LIB_DIR set to a checkout's `build`, run this in a copy of the package:
//!
//! ```sh
//! cargo build --release
//! for i in 1 2 3; do target/release/map data$i $i 720$i 127.0.0.1:710{1,2,3} & done
//! echo 'SET colour green' | nc -N 127.0.0.1 7202
//! ```
//!
//! Any node takes the lines "SET key text", "APPEND key text" and "GET key".

#![forbid(unsafe_code)]

use raftguard::{Engine, Error, Options, Service};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::DirBuilderExt;
use std::{
    collections::BTreeMap, env, fs, num::Wrapping, process, sync::Arc, thread, time::Duration,
};

// ---- the engine -----------------------------------------------------------------------------------

#[derive(Default)]
struct Map {
    pairs: BTreeMap<Vec<u8>, Vec<u8>>,
    sum: Wrapping<u64>,
}

/// This is FNV-1a. `DefaultHasher` may differ between two builds, and so between replicas.
fn hash(key: &[u8], value: &[u8]) -> u64 {
    let bytes = key.iter().chain(b" ").chain(value);
    bytes.fold(0xcbf29ce484222325, |h, &byte| (h ^ byte as u64).wrapping_mul(0x100000001b3))
}

impl Engine for Map {
    type Reply = Vec<u8>;

    fn apply(&mut self, command: &[u8]) -> Vec<u8> {
        let mut words = command.splitn(3, |&byte| byte == b' ');
        let [verb, key, text] = [(); 3].map(|()| words.next().unwrap_or_default());
        if !matches!(verb, b"SET" | b"APPEND") || key.is_empty() {
            return "ERR usage: SET key text, APPEND key text, GET key".into();
        }
        let entry = self.pairs.entry(key.to_vec());
        let value = entry.and_modify(|old| self.sum -= hash(key, old)).or_default();
        if verb == b"SET" {
            value.clear();
        }
        value.extend_from_slice(text);
        self.sum += hash(key, value);
        format!("OK {}", value.len()).into()
    }

    fn query(&self, key: &[u8]) -> Vec<u8> {
        self.pairs.get(key).map_or("NONE".into(), |value| [b"OK ", &value[..]].concat())
    }

    fn digest(&self) -> u64 {
        self.sum.0
    }

    /// A snapshot is the commands that make the map.
    fn snapshot(&self) -> Vec<u8> {
        let parts =
            self.pairs.iter().flat_map(|(key, value)| [b"SET ", &key[..], b" ", value, b"\n"]);
        parts.collect::<Vec<_>>().concat()
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        let mut map = Self::default();
        let mut lines = snapshot.strip_suffix(b"\n")?.split(|&byte| byte == b'\n');
        lines.all(|line| map.apply(line).starts_with(b"OK")).then_some(map)
    }
}

// ---- the server -----------------------------------------------------------------------------------

const MAX_LINE: u64 = 1 << 20;
const TIMEOUT: Duration = Duration::from_secs(10);

fn respond(service: &Service<Map>, line: &[u8]) -> Vec<u8> {
    let reply = match line.strip_prefix(b"GET ") {
        Some(key) => service.query(key, TIMEOUT),
        None => service.submit(line, TIMEOUT),
    };
    reply.unwrap_or_else(|error| match error {
        Error::Unknown => "UNKNOWN whether it was applied".into(),
        Error::Failed { why, .. } => format!("ERR {why}").into(),
    })
}

fn serve(service: &Service<Map>, mut client: &TcpStream) -> io::Result<()> {
    client.set_nodelay(true)?;
    let (mut input, mut line) = (BufReader::new(client), vec![]);
    while input.by_ref().take(MAX_LINE).read_until(b'\n', &mut line)? > 0 {
        if line.pop() != Some(b'\n') {
            return client.write_all(b"ERR a line must end within 1 MiB\n");
        }
        let mut reply = respond(service, line.strip_suffix(b"\r").unwrap_or(&line));
        reply.push(b'\n');
        client.write_all(&reply)?;
        line.clear();
    }
    Ok(())
}

fn run(options: &Options, port: u16) -> Result<(), Box<dyn std::error::Error>> {
    // There are no passwords, so only this machine's clients are served.
    let listener =
        TcpListener::bind(("127.0.0.1", port)).map_err(|e| format!("port {port}: {e}"))?;
    let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(&options.dir);
    made.map_err(|e| format!("{:?}: {e}", options.dir))?;
    let service = Arc::new(Service::open(options)?);
    for client in listener.incoming() {
        let service = Arc::clone(&service);
        let spawn = |client| thread::Builder::new().spawn(move || serve(&service, &client));
        if let Err(error) = client.and_then(spawn) {
            eprintln!("map: a client cannot be served: {error}");
            thread::sleep(Duration::from_millis(100));
        }
    }
    Ok(())
}

fn arguments() -> Option<(Options, u16)> {
    let dir = env::args_os().nth(1)?.into();
    let mut words = env::args_os().skip(2).map(|word| word.to_string_lossy().into_owned());
    let id = words.next()?.parse().ok()?;
    let port = words.next()?.parse().ok().filter(|&port| port != 0)?;
    let peers: Vec<_> = (1..).zip(words).collect();
    let address = peers.iter().find(|peer| peer.0 == id)?.1.clone();
    // With the watchdog a leader hands over even when a signal ends it.
    Some((Options { dir, id, address, peers, watch: true, ..Options::default() }, port))
}

fn main() {
    let (options, port) = arguments().unwrap_or_else(|| {
        eprintln!("usage: map DIR ID CLIENT_PORT ADDRESS_OF_1 [ADDRESS_OF_2 ...]");
        process::exit(64)
    });
    if let Err(error) = run(&options, port) {
        eprintln!("map: {error}");
        process::exit(1);
    }
}
