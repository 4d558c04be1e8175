// SPDX-License-Identifier: Apache-2.0

//! Checks the time of a command, and the command after a restore, in the crate of raftlog/bindings/rust, for
//! both traits. usage: timed ADDRESS

use raftguard::*;
use std::io::{self, Read, Write};
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::{Duration, UNIX_EPOCH};
use std::{env, fs, path::Path, process::Command, sync::Arc, thread};

const LONG: Duration = Duration::MAX;

/// The state is the time. Every command must be "command", so a time alone must not reach `apply`.
#[derive(Default)]
struct Clock {
    now: u64,
    committed: Arc<AtomicU64>,
}

impl Engine for Clock {
    type Reply = u64;
    const ENGINE_VERSION: u64 = 1;
    const HAS_LEADER_TIME: bool = true;
    const STAMP_VERSION: u64 = 1;
    const AFTER_RESTORE: Option<&'static [u8]> = Some(b"command");

    fn on_leader_time(&mut self, ms: u64) {
        self.now = self.now.max(ms);
    }
    fn apply(&mut self, command: &[u8]) -> u64 {
        assert_eq!(command, b"command");
        self.now
    }
    fn query(&self, _: &[u8]) -> u64 {
        self.now
    }
    fn digest(&self) -> u64 {
        self.now
    }
    fn snapshot(&self) -> Vec<u8> {
        self.now.to_le_bytes().into()
    }
    fn restore(snapshot: &[u8]) -> Option<Self> {
        Some(Self { now: u64::from_le_bytes(snapshot.try_into().ok()?), ..Self::default() })
    }
}

struct Committed(Arc<AtomicU64>);

impl Reader for Committed {
    type Reply = u64;

    fn query(&self, _: &[u8]) -> io::Result<u64> {
        Ok(self.0.load(SeqCst))
    }
}

/// The parameter is the size of a stamp.
struct Stamped<const BYTES: u64>(Clock);

impl<const BYTES: u64> Store for Stamped<BYTES> {
    type Reply = u64;
    type Reader = Committed;
    type View = u64;
    type Snapshot = Stream;
    const ON_DISK: bool = false;
    const ENGINE_VERSION: u64 = 1;
    const HAS_LEADER_TIME: bool = true;
    const STAMP_BYTES: u64 = BYTES;
    const STAMP_VERSION: u64 = 1;
    const AFTER_RESTORE: Option<&'static [u8]> = Some(b"command");

    fn open(_: &Path) -> io::Result<(Self, Position)> {
        Ok((Self(Clock::default()), Position::None))
    }
    fn on_leader_time(&mut self, ms: u64) -> io::Result<()> {
        self.0.on_leader_time(ms);
        Ok(())
    }
    fn apply(&mut self, command: &[u8]) -> io::Result<u64> {
        Ok(self.0.apply(command))
    }
    fn commit(&mut self, _: Mark) -> io::Result<()> {
        self.0.committed.store(self.0.now, SeqCst);
        Ok(())
    }
    fn digest(&self) -> u64 {
        self.0.now
    }
    fn reader(&self) -> Committed {
        Committed(Arc::clone(&self.0.committed))
    }
    fn view(&mut self) -> io::Result<u64> {
        Ok(self.0.now)
    }
    fn save(now: &mut u64, to: &mut Stream) -> io::Result<()> {
        to.write_all(&now.to_le_bytes())
    }
    fn load(&mut self, from: Option<&mut Stream>) -> io::Result<()> {
        let now = from.map_or(Ok(0), Self::digest_snapshot)?;
        self.0 = Clock { now, committed: Arc::new(now.into()) };
        Ok(())
    }
    fn digest_snapshot(from: &mut Stream) -> io::Result<u64> {
        let mut now = [0; 8];
        from.read_exact(&mut now).map(|()| u64::from_le_bytes(now))
    }
}

fn options(dir: &str) -> Options {
    fs::create_dir_all(dir).unwrap();
    let address = env::args().nth(1).unwrap();
    Options {
        dir: dir.into(),
        id: 1,
        peers: vec![(1, address.clone())],
        address,
        election_ms: 200,
        heartbeat_ms: 20,
        ..Options::default()
    }
}

/// This is a macro, because no other crate can name the trait that engines and stores share.
macro_rules! tells_the_time {
    ($engine:ty, $dir:expr) => {
        let service = Service::<$engine>::open(&options($dir))?;
        let before = UNIX_EPOCH.elapsed().unwrap().as_secs() - 1;
        assert_eq!(service.submit(b"command", LONG)?, 0);
        let first = service.submit_versioned(1, b"command", LONG)?;
        assert!(first / 1000 >= before);
        while service.query(b"", LONG)? == first {
            thread::sleep(Duration::from_millis(10));
        }
        drop(service);
    };
}

/// The command after a restore needs the engine's version, so it is the first that has a time.
macro_rules! tells_of_a_recovery {
    ($engine:ty, $dir:expr) => {
        assert_eq!(Service::<$engine>::open(&options($dir))?.submit(b"command", LONG)?, 0);
        let words = [$dir, "--new-cluster", "--accept-data-loss"];
        assert!(Command::new("rguard-recover").args(words).status().unwrap().success());
        assert_ne!(Service::<$engine>::open(&options($dir))?.query(b"", LONG)?, 0);
    };
}

fn main() -> Result<(), Error> {
    tells_the_time!(Clock, "engine");
    tells_the_time!(Stored<Stamped<4>>, "store");
    tells_of_a_recovery!(Clock, "recovered-engine");
    tells_of_a_recovery!(Stored<Stamped<4>>, "recovered-store");
    let refusal = Service::<Stored<Stamped<257>>>::open(&options("refused")).err().unwrap();
    assert!(refusal.to_string().contains("stamp_bytes"));
    println!("as promised");
    Ok(())
}
