// SPDX-License-Identifier: Apache-2.0

//! A tiny replicated map in Rust: on one node, then on three in one process.
//!
//!     make && cd examples/rust
//!     bindgen raftguard.h -o bindings.rs --size_t-is-usize --no-prepend-enum-name \
//!         --allowlist-type 'rguard_.*' --allowlist-function '(rguard|uv)_.*|malloc|free' -- -I../../build/include
//!     rustc --edition 2021 -O map.rs -L../../build -lraftguard -luv -C link-arg=-Wl,-rpath,$PWD/../../build
//!     ./map DIR 9001 9002 9003                ports of 127.0.0.1; DIR keeps the map for the next time
//!
//! The top of raftguard.rs explains what differs from C.

mod raftguard;

use raftguard::{plain, Error, Replica, Table};
use std::{cell::Cell, env, fs, process, rc::Rc, thread, time::Duration};

plain! {
    struct Entry {
        key: [u8; 16],
        value: [u8; 48], // Both fields are padded with zeros.
    }
}

/// Returns `text` padded with zeros, if it fits.
fn padded<const N: usize>(text: &[u8]) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    bytes.get_mut(..text.len())?.copy_from_slice(text);
    Some(bytes)
}

fn parse(command: &[u8]) -> Option<Entry> {
    let equals = command.iter().position(|&byte| byte == b'=').filter(|&at| at > 0)?;
    Some(Entry { key: padded(&command[..equals])?, value: padded(&command[equals + 1..])? })
}

/// The state machine. Carries out "key=value"; returns 1, or 0 when that does not fit.
fn apply(map: &mut Table<Entry>, command: &[u8]) -> usize {
    let place = |new: &Entry| map.iter().position(|e| e.key == new.key || e.key == [0; 16]);
    match parse(command).and_then(|new| Some((place(&new)?, new))) {
        Some((i, new)) => {
            *map.edit(i) = new;
            1
        }
        None => 0,
    }
}

fn get(map: &Table<Entry>, key: &str) -> String {
    let entry = map.iter().find(|e| Some(e.key) == padded(key.as_bytes()));
    let value = entry.map_or(&[][..], |e| &e.value);
    String::from_utf8_lossy(value).trim_end_matches('\0').to_string()
}

fn turn(nodes: &mut [Replica<Entry>]) {
    nodes.iter_mut().for_each(|node| node.turn(false));
    thread::sleep(Duration::from_millis(1)); // A single node would call turn(true) instead.
}

/// Asks one node after the other until one says yes, which only a leader does. A command whose leader
/// was lost may be carried out twice: that makes no difference to this map.
fn ask<Q>(nodes: &mut [Replica<Entry>], question: Q)
where
    Q: Fn(&mut Replica<Entry>, Rc<Cell<Option<bool>>>) -> Result<(), Error>,
{
    let answer = Rc::new(Cell::new(Some(false))); // None while an answer is awaited.
    while answer.get() != Some(true) {
        for node in nodes.iter_mut() {
            if answer.get() == Some(false) {
                answer.set(None);
                if question(node, answer.clone()).is_err() {
                    answer.set(Some(false));
                }
            }
        }
        turn(nodes);
    }
}

fn play(dir: &str, addresses: &[String]) -> Result<(), Box<dyn std::error::Error>> {
    let mut nodes = Vec::new();
    for id in 1..=addresses.len() {
        let dir = format!("{dir}/{id}");
        fs::create_dir_all(&dir)?;
        nodes.push(Replica::start(&dir, id, addresses, 64, apply)?);
    }
    for command in ["colour=blue", "size=small", "colour=green"] {
        ask(&mut nodes, |node, answer| {
            node.propose(command.as_bytes(), move |r| answer.set(Some(r.is_ok())))
        });
    }
    ask(&mut nodes, |node, answer| node.read(move |r| answer.set(Some(r.is_ok()))));
    for i in 0..nodes.len() {
        while get(nodes[i].table(), "colour") != "green" {
            turn(&mut nodes); // Followers apply the entry a little later.
        }
        let [colour, size] = ["colour", "size"].map(|key| get(nodes[i].table(), key));
        println!("node {} of {}: colour {colour}, size {size}", i + 1, nodes.len());
    }
    Ok(())
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args: Vec<String> = env::args().skip(1).collect();
    if args.len() != 4 {
        eprintln!("usage: map DIR PORT PORT PORT");
        process::exit(64);
    }
    let addresses: Vec<String> = args[1..].iter().map(|port| format!("127.0.0.1:{port}")).collect();
    play(&format!("{}/one", args[0]), &addresses[..1])?;
    play(&format!("{}/three", args[0]), &addresses)
}
