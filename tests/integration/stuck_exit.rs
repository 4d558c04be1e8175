// SPDX-License-Identifier: Apache-2.0

//! An exit handler drops a service of raftlog/bindings/rust. With `stuck`, its `apply` never returns.
//! usage: stuck_exit ADDRESS stuck|idle

use raftguard::{Engine, Options, Service};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::{env, fs, sync::Mutex, thread, time::Duration};

static SERVICE: Mutex<Option<Service<Sleeper>>> = Mutex::new(None);
static HAS_APPLIED: AtomicBool = AtomicBool::new(false);

#[derive(Default)]
struct Sleeper(bool);

impl Engine for Sleeper {
    type Reply = ();

    fn apply(&mut self, command: &[u8]) {
        self.0 = true;
        HAS_APPLIED.store(true, SeqCst);
        if command == b"stuck" {
            thread::sleep(Duration::MAX);
        }
    }
    fn query(&self, _: &[u8]) {}
    fn digest(&self) -> u64 {
        self.0.into()
    }
    fn snapshot(&self) -> Vec<u8> {
        vec![0; self.0.into()]
    }
    fn restore(snapshot: &[u8]) -> Option<Self> {
        Some(Self(!snapshot.is_empty()))
    }
}

impl Drop for Sleeper {
    fn drop(&mut self) {
        if self.0 {
            println!("the engine is dropped");
        }
    }
}

extern "C" {
    fn atexit(handler: extern "C" fn()) -> i32;
}

extern "C" fn close() {
    drop(SERVICE.lock().unwrap().take());
    println!("the service is dropped");
}

fn main() {
    let (address, command) = (env::args().nth(1).unwrap(), env::args().nth(2).unwrap());
    let (dir, peers) = (command.clone().into(), vec![(1, address.clone())]);
    fs::create_dir(&dir).unwrap();
    let options = Options { dir, id: 1, address, peers, ..Options::default() };
    assert_eq!(unsafe { atexit(close) }, 0);
    let service = Service::open(&options).unwrap();
    drop(service.submit_async(command.as_bytes(), Duration::MAX));
    *SERVICE.lock().unwrap() = Some(service);
    while !HAS_APPLIED.load(SeqCst) {
        thread::sleep(Duration::from_millis(5));
    }
}
