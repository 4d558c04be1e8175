// SPDX-License-Identifier: Apache-2.0

//! A whole node, by `rguard_main()` (docs/reference/main.md).
//!
//! Invariant: nothing that C gets from here is freed, because the threads of a node outlive that call.
//! It all stays reachable from `KEPT`, so that no tool reports a leak.

use crate::{callback::*, plant::planter, snapshot::path, sys::*, Listener, Service};
use std::ffi::{CStr, CString};
use std::os::raw::{c_char, c_int};
use std::os::unix::ffi::OsStringExt;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::{env, fmt::Display, io, mem, process::ExitCode, ptr, str::FromStr, sync::Mutex};

type Serve<E> = Box<dyn FnOnce(&'static Service<E>, Listener) -> io::Result<()> + Send>;
type Hook = Option<Box<dyn Fn() + Send + Sync>>;
type Test<R> = (fn(u64) -> Vec<u8>, fn(&R, u64, u64) -> bool);

/// A node with the flags, probes, signals and drain of `rguard_main()`. `E` is an
/// [`Engine`](crate::Engine), or [`Stored`](crate::Stored) of a store.
#[must_use = "a program does nothing until it is run"]
pub struct Program<E: Replicated> {
    defaults: u64,
    flags: Vec<rguard_flag>,
    node: Node<E>,
}

/// The callbacks of the engine and of the program get the same pointer, so the state comes first.
#[repr(C)]
struct Node<E: Replicated> {
    state: E::State,
    serve: Mutex<Option<Serve<E>>>,
    test: Option<Test<E::Reader>>,
    metrics: Option<fn(&E::Reader) -> String>,
    drain: Hook,
    stop: Hook,
    reload: Hook,
}

static HAS_RUN: AtomicBool = AtomicBool::new(false);
static HAS_FLAGS: AtomicBool = AtomicBool::new(false);
static KEPT: Mutex<Vec<usize>> = Mutex::new(Vec::new());

impl<E: Replicated> Program<E> {
    /// Makes a program. `serve` runs on a thread of its own once the member is open, and need not
    /// return. Its error ends the node, and its panic is a crash.
    pub fn serving(
        serve: impl FnOnce(&'static Service<E>, Listener) -> io::Result<()> + Send + 'static,
    ) -> Self {
        let node = Node {
            state: E::State::default(),
            serve: Mutex::new(Some(Box::new(serve))),
            test: None,
            metrics: None,
            drain: None,
            stop: None,
            reload: None,
        };
        Self { defaults: 0, flags: vec![], node }
    }

    /// Programs of 0.9 use this form of [`serving`](Self::serving). [`run`](Self::run) refuses any
    /// `defaults` but 0 and `DEFAULTS_0_9`.
    pub fn new(
        defaults: u64,
        serve: impl FnOnce(&'static Service<E>, Listener) -> io::Result<()> + Send + 'static,
    ) -> Self {
        Self { defaults, ..Self::serving(serve) }
    }

    /// Describes the engine to the test tools, for a build with the feature `test-node`. `command(n)`
    /// makes command number `n`, from 0 on. `check(state, n, count)` tells whether the engine, or the
    /// reader of a store, shows command `n` as it must after the first `count`.
    pub fn test(
        mut self,
        command: fn(u64) -> Vec<u8>,
        check: fn(&E::Reader, u64, u64) -> bool,
    ) -> Self {
        self.node.test = Some((command, check));
        self
    }

    /// Adds the flag `--name value`, whose value must parse as a `T`. [`flag`] returns it.
    pub fn flag<T: FromStr>(mut self, name: &str, value: &str, help: &str) -> Self
    where
        T::Err: Display,
    {
        let [name, value, help] =
            [name, value, help].map(|text| keep_text(text.into()) as *const c_char);
        self.flags.push(rguard_flag { name, value, help, take: Some(take::<T>) });
        self
    }

    /// Lets `/metrics` begin with the Prometheus text that `write` makes of the engine or the reader.
    pub fn metrics(mut self, write: fn(&E::Reader) -> String) -> Self {
        self.node.metrics = Some(write);
        self
    }

    /// Runs `hook` at SIGTERM or SIGINT, when new requests are refused. It must not block.
    pub fn on_drain(mut self, hook: impl Fn() + Send + Sync + 'static) -> Self {
        self.node.drain = Some(Box::new(hook));
        self
    }

    /// Runs `hook` when a node that has served ends. It may join the program's threads.
    pub fn on_stop(mut self, hook: impl Fn() + Send + Sync + 'static) -> Self {
        self.node.stop = Some(Box::new(hook));
        self
    }

    /// Runs `hook` at SIGHUP.
    pub fn on_reload(mut self, hook: impl Fn() + Send + Sync + 'static) -> Self {
        self.node.reload = Some(Box::new(hook));
        self
    }

    /// Runs the node with the arguments of the process, until it ends. Call it once, from `main`, and
    /// return its result.
    pub fn run(self) -> ExitCode {
        assert!(!HAS_RUN.swap(true, SeqCst), "a process runs only one Program");
        escape_panics();
        let (node, flags): (&Node<E>, &[_]) =
            (keep(Box::new(self.node)), keep(self.flags.into_boxed_slice()));
        let engine =
            rguard_engine { user: node as *const Node<E> as Ptr, ..E::callbacks(&node.state) };
        let program = rguard_program {
            size: mem::size_of::<rguard_program>(),
            engine: keep(Box::new(engine)),
            serve: Some(serve::<E>),
            command: node.test.and(Some(command::<E>)),
            check: node.test.and(Some(check::<E>)),
            usage: ptr::null(),
            flags: flags.as_ptr(),
            n_flags: flags.len(),
            configure: Some(configure::<E>),
            stop: Some(stop::<E>),
            close: Some(close::<E>),
            reload: Some(reload::<E>),
            metrics: node.metrics.and(Some(metrics::<E>)),
            defaults: self.defaults,
            drain: Some(drain::<E>),
        };
        let words = env::args_os().map(|word| keep_text(word.into_vec()));
        let argv = keep(words.chain([ptr::null_mut()]).collect::<Box<[_]>>());
        let argc = argv.len() as c_int - 1;
        // SAFETY: This is the only call. The struct is copied, and what it points to is never freed.
        let code = unsafe { rguard_main_run(&program, planter::<E>(), argc, argv.as_mut_ptr()) };
        ExitCode::from(code as u8)
    }
}

/// Returns the last value of `--name`, or `None` if the command line has none.
///
/// # Panics
/// If no [`Program`] has read its flags yet, which it does before it makes the engine. Also if the
/// value is no `T`.
pub fn flag<T: FromStr>(name: &str) -> Option<T> {
    assert!(HAS_FLAGS.load(SeqCst), "--{name} is asked for before a Program has read its flags");
    let key = CString::new(name).ok()?;
    // SAFETY: The flags do not change any more, and a value is part of the kept arguments.
    let value = unsafe {
        let text = rguard_flag_value(key.as_ptr());
        (!text.is_null()).then(|| CStr::from_ptr(text))?
    };
    let parsed = value.to_str().ok().and_then(|text| text.parse().ok());
    Some(parsed.unwrap_or_else(|| panic!("--{name} {value:?} does not have the type asked for")))
}

/// Keeps `value` until the process ends.
fn keep<T: ?Sized>(value: Box<T>) -> &'static mut T {
    let value = Box::leak(value);
    lock(&KEPT).push((value as *mut T).cast::<u8>() as usize);
    value
}

fn keep_text(text: Vec<u8>) -> *mut c_char {
    let text = CString::new(text).expect("the texts of a flag have no NUL");
    keep(text.into_bytes_with_nul().into_boxed_slice()).as_mut_ptr().cast()
}

// ---- what C calls ---------------------------------------------------------------------------------

unsafe fn node<E: Replicated>(user: Ptr) -> &'static Node<E> {
    &*user.cast()
}

/// Copies `made` if it fits into the `cap` bytes at `buf`, and returns its length.
unsafe fn give(made: &[u8], buf: *mut u8, cap: usize) -> usize {
    if made.len() <= cap {
        ptr::copy_nonoverlapping(made.as_ptr(), buf, made.len());
    }
    made.len()
}

unsafe extern "C" fn take<T: FromStr>(_: Ptr, value: *const c_char) -> *const c_char
where
    T::Err: Display,
{
    or_abort(|| match CStr::from_ptr(value).to_str().map(T::from_str) {
        Ok(Ok(_)) => ptr::null_mut(),
        Ok(Err(error)) => keep_text(error.to_string().into()),
        Err(error) => keep_text(error.to_string().into()),
    })
}

/// Under any other policy, the library could leave a callback by a jump.
unsafe extern "C" fn configure<E: Replicated>(
    user: Ptr,
    options: *mut rguard_replica_options,
) -> c_int {
    HAS_FLAGS.store(true, SeqCst);
    (*options).policy = RGUARD_POLICY_RESTART as c_int;
    status("open", || E::prepare(&node::<E>(user).state, &path((*options).dir)))
}

unsafe extern "C" fn serve<E: Replicated>(
    user: Ptr,
    handle: *mut rguard_service,
    listener: c_int,
) -> c_int {
    let node = node::<E>(user);
    let serve = lock(&node.serve).take();
    let service: &Service<E> = keep(Box::new(Service::borrow(handle, &node.state)));
    let run = |serve: Serve<E>| serve(service, Listener::copy(listener)?);
    no_unwind(|| status_of("serve", serve.map_or(Ok(()), run)))
}

unsafe extern "C" fn command<E: Replicated>(user: Ptr, n: u64, buf: Ptr, cap: usize) -> usize {
    or_abort(|| node::<E>(user).test.map_or(0, |(command, _)| give(&command(n), buf.cast(), cap)))
}

unsafe extern "C" fn check<E: Replicated>(user: Ptr, n: u64, count: u64) -> bool {
    let Node { state, test, .. } = node::<E>(user);
    or_abort(|| test.and_then(|(_, check)| E::read(state, |it| check(it, n, count))) == Some(true))
}

unsafe extern "C" fn metrics<E: Replicated>(user: Ptr, buf: *mut c_char, cap: usize) -> usize {
    let Node { state, metrics, .. } = node::<E>(user);
    let text = or_abort(|| metrics.and_then(|write| E::read(state, write)));
    give(text.unwrap_or_default().as_bytes(), buf.cast(), cap)
}

fn call(hook: &Hook) {
    if let Some(hook) = hook {
        no_unwind(hook);
    }
}

unsafe extern "C" fn drain<E: Replicated>(user: Ptr) {
    call(&node::<E>(user).drain);
}

unsafe extern "C" fn stop<E: Replicated>(user: Ptr) {
    call(&node::<E>(user).stop);
}

unsafe extern "C" fn reload<E: Replicated>(user: Ptr) {
    call(&node::<E>(user).reload);
}

unsafe extern "C" fn close<E: Replicated>(user: Ptr) {
    or_abort(|| E::close(&node::<E>(user).state));
}
