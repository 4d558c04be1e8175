// SPDX-License-Identifier: Apache-2.0

//! A small executor, for a program that wants no other crate (docs/guide/rust-async.md). One thread
//! runs all tasks, and sleeps in poll() until a socket is ready or a waker rings its bell.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::os::raw::{c_int, c_short, c_ulong};
use std::os::unix::{io::AsRawFd, net::UnixStream};
use std::panic::{catch_unwind, AssertUnwindSafe};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::{cell::RefCell, future::Future, mem, net::TcpStream, pin::Pin, thread};

// ---- tasks ----------------------------------------------------------------------------------------

pub struct Executor {
    woken: Mutex<Vec<Arc<Task>>>,
    bell: UnixStream,
}

struct Task {
    future: Mutex<Option<Pin<Box<dyn Future<Output = ()> + Send>>>>,
    executor: Arc<Executor>,
}

impl Executor {
    /// Starts the thread, which runs until the process ends.
    pub fn start() -> io::Result<Arc<Self>> {
        let (bell, ear) = UnixStream::pair()?;
        bell.set_nonblocking(true)?;
        ear.set_nonblocking(true)?;
        let executor = Arc::new(Self { woken: Mutex::default(), bell });
        let runner = Arc::clone(&executor);
        thread::Builder::new().spawn(move || runner.run(&ear))?;
        Ok(executor)
    }

    /// Runs `future` as a task, and drops its result. Any thread may call this.
    pub fn spawn(self: &Arc<Self>, future: impl Future + Send + 'static) {
        let future = Box::pin(async { drop(future.await) });
        Arc::new(Task { future: Mutex::new(Some(future)), executor: Arc::clone(self) }).wake();
    }

    fn run(&self, mut ear: &UnixStream) {
        loop {
            let _ = ear.read(&mut [0; 64]);
            let woken = mem::take(&mut *self.woken.lock().unwrap());
            woken.into_iter().for_each(Task::step);
            WAITING.with(|waiting| sleep(ear, &mut waiting.borrow_mut()));
        }
    }
}

impl Task {
    fn step(self: Arc<Self>) {
        let waker = Waker::from(Arc::clone(&self));
        let mut future = self.future.lock().unwrap();
        let poll = || future.as_mut().map(|it| it.as_mut().poll(&mut Context::from_waker(&waker)));
        // A panic ends only its task.
        if !matches!(catch_unwind(AssertUnwindSafe(poll)), Ok(Some(Poll::Pending))) {
            *future = None;
        }
    }
}

impl Wake for Task {
    /// The replica's thread calls this, so it does not block.
    fn wake(self: Arc<Self>) {
        let mut woken = self.executor.woken.lock().unwrap();
        woken.push(Arc::clone(&self));
        if woken.len() == 1 {
            let _ = (&self.executor.bell).write(&[0]);
        }
    }
}

// ---- sockets --------------------------------------------------------------------------------------

/// A client's socket, for a task of the executor.
pub struct Connection(BufReader<TcpStream>);

impl Connection {
    pub fn new(socket: TcpStream) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        Ok(Self(BufReader::new(socket)))
    }

    /// Reads up to a newline, or the end of the input, or `limit` bytes. Returns all that it has read.
    pub async fn read_line(&mut self, limit: usize) -> io::Result<String> {
        let mut line = vec![];
        loop {
            // Waiting before each read keeps a fast client from starving the others.
            if self.0.buffer().is_empty() {
                self.ready(POLLIN).await;
            }
            match self.0.by_ref().take((limit - line.len()) as u64).read_until(b'\n', &mut line) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                result => return result.map(|_| String::from_utf8_lossy(&line).into()),
            }
        }
    }

    pub async fn write_all(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            match self.0.get_mut().write(bytes) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.ready(POLLOUT).await,
                written => bytes = &bytes[written?..],
            }
        }
        Ok(())
    }

    fn ready(&self, events: c_short) -> Ready {
        Ready(Some(PollFd { fd: self.0.get_ref().as_raw_fd(), events, revents: 0 }))
    }
}

/// This future ends when its task is woken the next time, which is at the latest when the socket is ready.
struct Ready(Option<PollFd>);

impl Future for Ready {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context) -> Poll<()> {
        self.0.take().map_or(Poll::Ready(()), |socket| {
            WAITING.with(|waiting| waiting.borrow_mut().push((socket, context.waker().clone())));
            Poll::Pending
        })
    }
}

thread_local!(static WAITING: RefCell<Vec<(PollFd, Waker)>> = RefCell::default());

const POLLIN: c_short = 1;
const POLLOUT: c_short = 4;

#[derive(Clone, Copy)]
#[repr(C)]
struct PollFd {
    fd: c_int,
    events: c_short,
    revents: c_short,
}

extern "C" {
    fn poll(fds: *mut PollFd, n: c_ulong, timeout_ms: c_int) -> c_int;
}

/// Sleeps until the bell rings or a socket is ready, and wakes the tasks of those that are.
fn sleep(ear: &UnixStream, waiting: &mut Vec<(PollFd, Waker)>) {
    let bell = PollFd { fd: ear.as_raw_fd(), events: POLLIN, revents: 0 };
    let mut fds: Vec<_> = waiting.iter().map(|(socket, _)| *socket).chain([bell]).collect();
    // SAFETY: The call gets an array with its length. After an error no socket counts as ready.
    unsafe { poll(fds.as_mut_ptr(), fds.len() as c_ulong, -1) };
    for (polled, (socket, waker)) in fds.iter().zip(mem::take(waiting)) {
        match polled.revents {
            0 => waiting.push((socket, waker)),
            _ => waker.wake(),
        }
    }
}
