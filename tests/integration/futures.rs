// SPDX-License-Identifier: Apache-2.0

//! Checks the futures and the leader's term of the crate in raftlog/bindings/rust.
//! usage: futures ADDRESS ADDRESS

#![forbid(unsafe_code)]

use raftguard::{Engine, Error, Options, Request, Service};
use raftguard::{EBUSY, ENOTLEADER, ETOOBIG};
use std::sync::{mpsc, Arc, Mutex, MutexGuard};
use std::task::{Context, Wake, Waker};
use std::{env, fs, future::Future, pin::Pin, thread, time::Duration};

type Reply = (usize, Arc<()>);

const LONG: Duration = Duration::MAX;
const EDEADLK: i32 = -35;

/// The command "hold" waits for this lock, and the command "nest" runs that closure.
static GATE: Mutex<()> = Mutex::new(());
static NESTED: Mutex<Option<Box<dyn FnOnce() + Send>>> = Mutex::new(None);
static FORGOTTEN: Mutex<Option<Request<Reply>>> = Mutex::new(None);

/// It counts its commands. Each reply has a reference to `token`, which so counts the replies that live.
#[derive(Default)]
struct Counter {
    count: usize,
    token: Arc<()>,
}

impl Engine for Counter {
    type Reply = Reply;
    const ENGINE_VERSION: u64 = 1;

    fn apply(&mut self, command: &[u8]) -> Self::Reply {
        match command {
            b"hold" => drop(GATE.lock()),
            b"nest" => NESTED.lock().unwrap().take().into_iter().for_each(|nested| nested()),
            _ => self.count += 1,
        }
        self.query(b"")
    }
    fn query(&self, question: &[u8]) -> Self::Reply {
        assert!(question.is_empty());
        (self.count, Arc::clone(&self.token))
    }
    fn digest(&self) -> u64 {
        self.count as u64
    }
    fn snapshot(&self) -> Vec<u8> {
        vec![0; self.count]
    }
    fn restore(snapshot: &[u8]) -> Option<Self> {
        Some(Self { count: snapshot.len(), ..Self::default() })
    }
}

/// With two members it never has a leader.
fn open(dir: &str, members: u64) -> Arc<Service<Counter>> {
    fs::create_dir_all(dir).unwrap();
    let peers: Vec<_> = (1..=members).zip(env::args().skip(1)).collect();
    let (dir, address) = (dir.into(), peers[0].1.clone());
    let options = Options { dir, id: 1, address, peers, ..Options::default() };
    Arc::new(Service::open(&options).unwrap())
}

/// No later command ends before the result is dropped.
fn hold(service: &Service<Counter>) -> MutexGuard<'static, ()> {
    let gate = GATE.lock().unwrap();
    drop(service.submit_async(b"hold", LONG));
    gate
}

struct Task<F>(Mutex<Option<F>>);

impl<F: FnOnce()> Wake for Task<F> {
    fn wake(self: Arc<Self>) {
        self.0.lock().unwrap().take().expect("a request wakes its task once")();
    }
}

/// Polls an open request with a waker that runs `body`.
fn on_wake<T>(request: &mut Request<T>, body: impl FnOnce() + Send + 'static) {
    let waker = Waker::from(Arc::new(Task(Mutex::new(Some(body)))));
    assert!(Pin::new(request).poll(&mut Context::from_waker(&waker)).is_pending());
}

fn code<T>(result: Result<T, Error>) -> Option<i32> {
    match result {
        Err(Error::Failed { code, .. }) => Some(code),
        _ => None,
    }
}

fn commands_are_applied_in_the_order_of_their_calls(service: &Service<Counter>) {
    let mut requests: Vec<_> = (0..1000).map(|_| service.submit_async(b"", LONG)).collect();
    while let Some(request) = requests.pop() {
        assert_eq!(request.wait().unwrap().0, requests.len() + 1);
    }
    assert_eq!(service.query_async(b"", LONG).wait().unwrap().0, 1000);
    assert!(service.submit_versioned_async(1, b"", LONG).wait().is_ok());
    assert!(code(service.submit_versioned_async(2, b"", LONG).wait()).is_some());
}

fn a_dropped_future_keeps_neither_its_task_nor_its_reply(service: &Service<Counter>) {
    let (before, token) = service.query(b"", LONG).unwrap();
    let gate = hold(service);
    let (mut request, (task, has_task)) = (service.submit_async(b"", LONG), mpsc::channel());
    on_wake(&mut request, move || task.send(()).unwrap());
    drop(request);
    assert_eq!(has_task.try_recv(), Err(mpsc::TryRecvError::Disconnected));
    drop(service.query_async(b"", LONG));
    drop(gate);
    let ended = service.submit_async(b"", LONG);
    assert_eq!(service.submit(b"", LONG).unwrap().0, before + 3);
    drop(ended);
    service.query(b"", LONG).unwrap();
    assert_eq!(Arc::strong_count(&token), 2);
}

fn only_the_last_waker_is_woken_and_it_cannot_wait(service: &Arc<Service<Counter>>) {
    let (gate, (tell, told)) = (hold(service), mpsc::channel());
    let (mut request, shared) = (service.submit_async(b"", LONG), Arc::clone(service));
    on_wake(&mut request, || panic!("an earlier waker is woken"));
    on_wake(&mut request, move || {
        assert_eq!(code(shared.submit(b"", LONG)), Some(EDEADLK));
        assert_eq!(code(shared.propose(1, b"")), Some(EDEADLK));
        assert_eq!(shared.submit_async(b"", LONG).wait(), Err(Error::Unknown));
        let next = shared.submit_async(b"", LONG);
        drop(shared);
        tell.send(next).unwrap();
    });
    drop(gate);
    assert_eq!(told.recv().unwrap().wait().unwrap().0, request.wait().unwrap().0 + 2);
}

fn an_engine_cannot_make_requests(service: &Arc<Service<Counter>>) {
    let shared = Arc::clone(service);
    *NESTED.lock().unwrap() = Some(Box::new(move || {
        assert_eq!(code(shared.submit_async(b"", LONG).wait()), Some(EDEADLK));
        assert_eq!(code(shared.leader_term()), Some(EDEADLK));
    }));
    service.submit(b"nest", LONG).unwrap();
}

fn the_panic_of_a_query_goes_on_in_its_task(service: &Service<Counter>) {
    drop(service.query_async(b"panic", LONG));
    let request = service.query_async(b"panic", LONG);
    assert!(thread::spawn(|| request.wait()).join().is_err());
}

fn a_proposal_needs_the_leaders_term(service: &Service<Counter>) {
    let before = service.query(b"", LONG).unwrap().0;
    let term = service.leader_term().unwrap().unwrap();
    for other in [0, term - 1, term + 1] {
        assert_eq!(code(service.propose(other, b"")), Some(ENOTLEADER));
    }
    assert_eq!(code(service.propose(term, &vec![0; 64 << 20])), Some(ETOOBIG));
    service.propose(term, b"").unwrap();
    assert_eq!(service.query(b"", LONG).unwrap().0, before + 1);
}

fn a_server_can_name_the_errors_that_no_retry_helps(service: &Service<Counter>) {
    let word = |code| match code {
        raftguard::EREJECTED | raftguard::EREFUSED | ETOOBIG => "ERR",
        _ => "RETRY",
    };
    assert_eq!(code(service.submit_async(&vec![0; 64 << 20], LONG).wait()).map(word), Some("ERR"));
}

fn a_waker_may_drop_the_service(service: Arc<Service<Counter>>) {
    let (gate, (tell, told)) = (hold(&service), mpsc::channel());
    let (mut first, later) = (service.submit_async(b"", LONG), service.query_async(b"", LONG));
    on_wake(&mut first, move || {
        drop(service);
        tell.send(()).unwrap();
    });
    drop(gate);
    told.recv().unwrap();
    drop(later.wait());
    let (count, token) = first.wait().unwrap();
    while Arc::strong_count(&token) > 1 {
        thread::sleep(Duration::from_millis(10)); // The engine has the other reference.
    }
    assert_eq!(open("alone", 1).query(b"", LONG).unwrap().0, count);
}

fn futures_end_without_a_leader_and_outlive_their_service() {
    let service = open("leaderless", 2);
    assert_eq!(service.leader_term(), Ok(None));
    assert!(code(service.submit_async(b"", Duration::ZERO).wait()).is_some());
    let mut requests: Vec<_> = (0..4096).map(|_| service.submit_async(b"", LONG)).collect();
    assert_eq!(code(service.query_async(b"", LONG).wait()), Some(EBUSY));
    // A future whose destructor never runs does no harm. This one stays reachable for LeakSanitizer.
    *FORGOTTEN.lock().unwrap() = requests.pop();
    drop(service);
    assert!(requests.into_iter().all(|request| code(request.wait()).is_some()));
}

fn main() {
    let service = open("alone", 1);
    commands_are_applied_in_the_order_of_their_calls(&service);
    a_dropped_future_keeps_neither_its_task_nor_its_reply(&service);
    only_the_last_waker_is_woken_and_it_cannot_wait(&service);
    an_engine_cannot_make_requests(&service);
    the_panic_of_a_query_goes_on_in_its_task(&service);
    a_proposal_needs_the_leaders_term(&service);
    a_server_can_name_the_errors_that_no_retry_helps(&service);
    a_waker_may_drop_the_service(service);
    futures_end_without_a_leader_and_outlive_their_service();
    println!("as promised");
}
