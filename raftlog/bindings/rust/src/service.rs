// SPDX-License-Identifier: Apache-2.0

//! Commands and queries, on a service that is either opened here or borrowed from `rguard_main()`.

use crate::request::{Outcome, Request};
use crate::{callback::*, error::*, sys::*};
use std::ffi::{CString, OsStr};
use std::mem::{self, ManuallyDrop};
use std::os::raw::{c_char, c_int, c_void};
use std::os::unix::ffi::OsStrExt;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::{cell::Cell, io, panic::resume_unwind, path::PathBuf};
use std::{ptr, sync::Arc, thread, time::Duration};

/// These are as in `struct rguard_replica_options`. Those after `peers` may keep their defaults.
/// A program may write out all fields, so no release adds one: a new option gets a call of its own.
#[derive(Clone, Debug, Default)]
pub struct Options {
    pub dir: PathBuf,
    pub id: u64,
    pub address: String,
    pub peers: Vec<(u64, String)>,
    pub bind: Option<String>,
    pub join: Option<String>,
    pub key_file: Option<PathBuf>,
    pub election_ms: u32,
    pub heartbeat_ms: u32,
    pub snapshot_threshold: u32,
    pub watch: bool,
    /// Leave this 0. `DEFAULTS_0_9` means the same, and any other number is refused.
    pub defaults: u64,
    pub priority: i64,
}

/// One member of a cluster, with its engine and a thread that runs both. It logs to standard error.
/// `E` is an [`Engine`](crate::Engine), or [`Stored`](crate::Stored) of a store.
///
/// Dropping it hands leadership over, ends all open requests, and waits until the replica is closed.
/// In a waker or an engine it cannot wait, so a new thread closes the replica. If `exit()` gives up on
/// a replica that is stuck, the engine is never dropped.
pub struct Service<E: Replicated> {
    pub(crate) handle: *mut rguard_service,
    state: *const E::State,
    /// The replica keeps pointers to these two.
    strings: Vec<CString>,
    peers: Vec<rguard_peer>,
    /// The replica's thread sets this when it ends.
    has_ended: Arc<AtomicBool>,
}

// SAFETY: service.h may be called from any thread, and the state is Send and Sync.
unsafe impl<E: Replicated> Send for Service<E> {}
unsafe impl<E: Replicated> Sync for Service<E> {}

struct Query<'a, E: Replicated> {
    state: &'a E::State,
    reply: Option<thread::Result<io::Result<E::Reply>>>,
}

impl<E: Replicated> Query<'_, E> {
    /// An answer counts only if the query has ended with the status that came with it.
    fn outcome(self, code: c_int) -> Outcome<E::Reply> {
        match self.reply {
            Some(Ok(Ok(reply))) if code == 0 => Ok(Ok(reply)),
            Some(Ok(Err(error))) if code == code_of(&error) => Ok(Err(failed(error))),
            Some(Err(panic)) if code == 0 => Err(panic),
            _ => Ok(Err(check(code).expect_err("a query that has run has a reply"))),
        }
    }
}

/// A copy of a reply counts only if its command has ended with the status 0.
fn reply_of<R>(copy: Option<R>, code: c_int) -> Result<R, Error> {
    check(code).map(|()| copy.expect("a command that was applied has a reply"))
}

impl<E: Replicated> Service<E> {
    /// Opens the directory, which must exist, and starts the member.
    pub fn open(options: &Options) -> Result<Self, Error> {
        Self::may_call()?;
        escape_panics();
        let state = Box::into_raw(Box::new(E::State::default()));
        let mut this = Self::new(ptr::null_mut(), state);
        for (id, address) in &options.peers {
            let address = this.keep(Some(address))?;
            this.peers.push(rguard_peer { id: *id, address });
        }
        E::prepare(this.state(), &options.dir).map_err(failed)?;
        let engine = rguard_engine { user: state.cast(), ..E::callbacks(this.state()) };
        let options = rguard_replica_options {
            size: mem::size_of::<rguard_replica_options>(),
            dir: this.keep(Some(&options.dir))?,
            id: options.id,
            address: this.keep(Some(&options.address))?,
            peers: this.peers.first().map_or(ptr::null(), |_| this.peers.as_ptr()),
            n_peers: this.peers.len(),
            engine: &engine,
            bind: this.keep(options.bind.as_ref())?,
            join: this.keep(options.join.as_ref())?,
            key_file: this.keep(options.key_file.as_ref())?,
            election_ms: options.election_ms,
            heartbeat_ms: options.heartbeat_ms,
            snapshot_threshold: options.snapshot_threshold,
            watch: options.watch,
            defaults: options.defaults,
            priority: options.priority,
            policy: RGUARD_POLICY_RESTART as c_int,
            log: Some(rguard_log_stderr),
            // SAFETY: Zero is a value of every field.
            ..unsafe { mem::zeroed() }
        };
        let mut why = [0; 512];
        // SAFETY: Both structs are copied, and what they point to lives until the service is closed.
        unsafe {
            match rguard_service_open(&options, &mut this.handle, why.as_mut_ptr(), why.len()) {
                0 => this.watch_thread().map(|()| this),
                code => Err(Error::Failed { code, why: text(why.as_ptr()) }),
            }
        }
    }

    fn new(handle: *mut rguard_service, state: *const E::State) -> Self {
        Self { handle, state, strings: vec![], peers: vec![], has_ended: Arc::default() }
    }

    /// Has the replica's thread set `has_ended` when it ends.
    fn watch_thread(&self) -> Result<(), Error> {
        let flag = Arc::into_raw(Arc::clone(&self.has_ended)) as Ptr;
        // SAFETY: The handle is open, and `watch_this_thread` takes over the reference.
        check(unsafe {
            rguard_service_call_async(self.handle, Some(nothing), Some(watch_this_thread), flag)
        })
    }

    /// Wraps the service of `rguard_main()`. `handle` must be that, its callbacks must get `state`, and
    /// the result must never be dropped.
    pub(crate) unsafe fn borrow(handle: *mut rguard_service, state: &'static E::State) -> Self {
        Self::new(handle, state)
    }

    /// Has the cluster apply `command`, never more than once, and waits for the reply.
    pub fn submit(&self, command: &[u8], timeout: Duration) -> Result<E::Reply, Error> {
        self.submit_versioned(0, command, timeout)
    }

    /// Works as [`Service::submit`], for a command that needs at least this `version` of the engine.
    /// It fails with the code [`EOLDMEMBER`] until every member has that.
    pub fn submit_versioned(
        &self,
        version: u64,
        command: &[u8],
        timeout: Duration,
    ) -> Result<E::Reply, Error> {
        Self::may_call()?;
        let mut reply: Option<E::Reply> = None;
        let (bytes, len) = (command.as_ptr().cast(), command.len());
        let (ms, user) = (millis(timeout), ptr::addr_of_mut!(reply).cast());
        let (handle, take) = (self.handle, take_reply::<E::Reply>);
        // SAFETY: No callback runs after the call has returned.
        let code =
            unsafe { rguard_submit_versioned(handle, version, bytes, len, ms, Some(take), user) };
        reply_of(reply, code)
    }

    /// Asks the engine, once it has every command that any member has acknowledged.
    pub fn query(&self, question: &[u8], timeout: Duration) -> Result<E::Reply, Error> {
        Self::may_call()?;
        let mut query = Query::<E> { state: self.state(), reply: None };
        let (bytes, len) = (question.as_ptr().cast(), question.len());
        let (ms, user) = (millis(timeout), ptr::addr_of_mut!(query).cast());
        // SAFETY: No callback runs after the call has returned.
        let code = unsafe { rguard_query(self.handle, bytes, len, ms, Some(ask::<E>), user) };
        query.outcome(code).unwrap_or_else(|panic| resume_unwind(panic))
    }

    /// Works as [`Service::submit`], but queues a copy of the command and returns at once. Commands are
    /// applied in the order of these calls. A full queue gives the code [`EBUSY`].
    pub fn submit_async(&self, command: &[u8], timeout: Duration) -> Request<E::Reply> {
        self.submit_versioned_async(0, command, timeout)
    }

    /// Works as [`Service::submit_versioned`], but returns at once, as [`Service::submit_async`] does.
    pub fn submit_versioned_async(
        &self,
        version: u64,
        command: &[u8],
        timeout: Duration,
    ) -> Request<E::Reply> {
        let (bytes, len, ms) = (command.as_ptr().cast(), command.len(), millis(timeout));
        let take: rguard_result_cb = Some(take_reply::<E::Reply>);
        let outcome = |copy: Option<E::Reply>, code| Some(Ok(reply_of(copy, code)));
        // SAFETY: The command is copied, and `take` gets the place for a reply.
        unsafe {
            Request::begin(None, outcome, |done, user| {
                rguard_submit_versioned_async(
                    self.handle,
                    version,
                    bytes,
                    len,
                    ms,
                    take,
                    done,
                    user,
                )
            })
        }
    }

    /// Works as [`Service::query`], but returns at once, and always asks on the replica's thread. It does
    /// not wait for commands that are still open. A panic goes on in the task that awaits the answer.
    pub fn query_async(&self, question: &[u8], timeout: Duration) -> Request<E::Reply> {
        let (bytes, len, ms) = (question.as_ptr().cast(), question.len(), millis(timeout));
        let query = Query::<E> { state: self.state(), reply: None };
        let outcome = |query: Query<E>, code| Some(query.outcome(code));
        // SAFETY: The question is copied. The state is freed only after every request has ended.
        unsafe {
            Request::begin(query, outcome, |done, user| {
                rguard_query_async(self.handle, bytes, len, ms, Some(ask::<E>), done, user)
            })
        }
    }

    /// Ends every open request, and makes later ones fail.
    pub fn stop(&self) {
        // SAFETY: The handle is open until the service is dropped.
        unsafe { rguard_service_stop(self.handle) }
    }

    fn state(&self) -> &E::State {
        // SAFETY: The state lives until the service is dropped.
        unsafe { &*self.state }
    }

    fn may_call() -> Result<(), Error> {
        check(if E::is_reentered() { negated(EDEADLK) } else { 0 })
    }

    /// Returns a C string that lives as long as the service, or null for `None`.
    fn keep(&mut self, string: Option<impl AsRef<OsStr>>) -> Result<*const c_char, Error> {
        match string.map(|string| CString::new(string.as_ref().as_bytes())) {
            None => Ok(ptr::null()),
            Some(Err(_)) => {
                Err(Error::Failed { code: negated(EINVAL), why: "an option has a NUL".into() })
            }
            Some(Ok(string)) => {
                self.strings.push(string);
                Ok(self.strings[self.strings.len() - 1].as_ptr())
            }
        }
    }
}

impl<E: Replicated> Drop for Service<E> {
    fn drop(&mut self) {
        // A waker may hold the last reference to a task that owns the service.
        if holds_up_replica() {
            let (strings, peers) = (mem::take(&mut self.strings), mem::take(&mut self.peers));
            let has_ended = Arc::clone(&self.has_ended);
            let heir = ManuallyDrop::new(Self { strings, peers, has_ended, ..*self });
            // Without a new thread the service is leaked, because the replica still uses its state.
            if thread::Builder::new().spawn(|| drop(ManuallyDrop::into_inner(heir))).is_err() {
                self.stop();
            }
            return;
        }
        // SAFETY: The handle is null or open, and nothing uses it afterwards.
        unsafe { rguard_service_close(self.handle) };
        // During exit(), closing gives up on a thread that is stuck, which may still use all this.
        if !self.handle.is_null() && !self.has_ended.load(SeqCst) {
            mem::forget((mem::take(&mut self.strings), mem::take(&mut self.peers)));
            return;
        }
        // SAFETY: No thread is left that could run a callback.
        drop(unsafe { Box::from_raw(self.state as *mut E::State) });
    }
}

/// A replica's thread has one of these, which sets the flag when that thread ends.
struct EndOfThread(Arc<AtomicBool>);

impl Drop for EndOfThread {
    /// An exit() inside a callback also runs this, although the engine is in use.
    fn drop(&mut self) {
        self.0.store(!holds_up_replica(), SeqCst);
    }
}

thread_local!(static END_OF_THREAD: Cell<Option<EndOfThread>> = Cell::new(None));

unsafe extern "C" fn nothing(_: Ptr, _: *mut rguard_replica) -> c_int {
    0
}

/// This runs on the replica's thread even if its call is canceled.
unsafe extern "C" fn watch_this_thread(flag: Ptr, _code: c_int) {
    // The thread's variables are gone if it is inside exit(), and then it never ends.
    let _ = END_OF_THREAD.try_with(|end| end.set(Some(EndOfThread(Arc::from_raw(flag.cast())))));
}

/// The result is never 0, which would mean no deadline.
fn millis(timeout: Duration) -> u32 {
    timeout.as_millis().clamp(1, u32::MAX.into()) as u32
}

/// This may run twice for one query, and then replaces its first answer.
unsafe extern "C" fn ask<E: Replicated>(user: Ptr, question: *const c_void, len: usize) -> c_int {
    let Query { state, reply } = &mut *user.cast::<Query<E>>();
    let answer = caught(|| {
        E::read(state, |reader| E::answer(reader, bytes(question, len)))
            .unwrap_or_else(|| Err(io_error(RGUARD_ESTATE)))
    });
    let code = if let Ok(Err(error)) = &answer { code_of(error) } else { 0 };
    or_abort(|| *reply = Some(answer));
    code
}
