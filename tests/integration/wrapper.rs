// SPDX-License-Identifier: Apache-2.0

//! Checks what the crate in raftlog/bindings/rust promises beyond the example. usage: wrapper ADDRESS ADDRESS

use raftguard::{Engine, Error, Options, Service};
use std::{env, fs::create_dir, thread, time::Duration};

/// A program may write out all fields of `Options`, so one more would break it.
const _: fn(Options) = |options| {
    let Options {
        dir: _,
        id: _,
        address: _,
        peers: _,
        bind: _,
        join: _,
        key_file: _,
        election_ms: _,
        heartbeat_ms: _,
        snapshot_threshold: _,
        watch: _,
        defaults: _,
        priority: _,
    } = options;
};

/// Each of the two bugs strikes once, and leaves a folder as its mark.
#[derive(Default)]
struct Counter(usize);

impl Engine for Counter {
    type Reply = usize;
    const ENGINE_VERSION: u64 = 1;

    fn apply(&mut self, command: &[u8]) -> usize {
        assert!(command != b"panic" || create_dir("thrown").is_err());
        if command == b"overrun" && create_dir("overrun").is_ok() {
            let mut block = vec![0u8; 20];
            unsafe { block.as_mut_ptr().add(20).write_volatile(1) };
        }
        self.0 += usize::from(command.is_empty());
        self.0
    }
    fn query(&self, question: &[u8]) -> usize {
        assert!(question.is_empty());
        self.0
    }
    fn digest(&self) -> u64 {
        self.0 as u64
    }
    fn snapshot(&self) -> Vec<u8> {
        vec![0; self.0]
    }
    fn restore(snapshot: &[u8]) -> Option<Self> {
        Some(Self(snapshot.len()))
    }
}

fn open(dir: &str, members: u64) -> Result<Service<Counter>, Error> {
    let _ = create_dir(dir);
    let peers: Vec<_> = (1..=members).zip(env::args().skip(1)).collect();
    let (dir, address) = (dir.into(), peers[0].1.clone());
    let service = Service::open(&Options {
        dir,
        id: 1,
        address,
        peers,
        snapshot_threshold: 2,
        ..Options::default()
    })?;
    let _ = service.found();
    Ok(service)
}

fn main() -> Result<(), Error> {
    env::remove_var("RGUARD_FOUNDING");
    let service = open("alone", 1)?;
    for (command, count) in [("panic", 0), ("overrun", 0), ("", 1), ("", 2)] {
        assert_eq!(service.submit(command.as_bytes(), Duration::MAX)?, count);
    }
    assert_eq!(service.submit_versioned(1, b"new", Duration::MAX)?, 2);
    assert!(service.submit_versioned(2, b"new", Duration::MAX).is_err());
    assert!(thread::scope(|s| s.spawn(|| service.query(b"?", Duration::MAX)).join().is_err()));
    assert!(service.found().unwrap_err().to_string().ends_with("exists already"));
    assert!(open("alone", 1).is_err() && open("a\0b", 1).is_err());
    drop(service);
    assert_eq!(open("alone", 1)?.query(b"", Duration::MAX)?, 2);

    let service = open("leaderless", 2)?;
    assert!(matches!(service.found(), Err(Error::Failed { code: raftguard::EBUSY, .. })));
    let fails = |timeout| matches!(service.submit(b"", timeout), Err(Error::Failed { .. }));
    assert!(fails(Duration::ZERO));
    thread::scope(|s| {
        s.spawn(|| assert!(fails(Duration::MAX)));
        service.stop();
    });

    drop(service);

    // The process exits while its service is open and busy.
    let service = open("busy", 1)?;
    thread::scope(|s| {
        s.spawn(|| while service.submit(b"", Duration::MAX).is_ok() {});
        while service.query(b"", Duration::MAX)? < 10 {}
        println!("as promised");
        std::process::exit(0)
    })
}
