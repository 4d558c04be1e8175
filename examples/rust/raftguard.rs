// SPDX-License-Identifier: Apache-2.0

//! A raftguard replica whose state is a table of records: no caller needs `unsafe`.
//!
//! WHY THE JUMP IS SOUND. A violation leaves the window around `apply` by longjmp, which Rust forbids
//! over a frame that has a destructor to run. Safe code never starts one: it reaches the table only
//! within its bounds, declares writes with a call that reports and does not jump, and neither allocates
//! nor frees guarded memory. What others have damaged is found when `apply` has returned. A stack that
//! ends does jump, but then the process ends, and no Rust runs before that but `log`. `unsafe` code in
//! `apply`, such as a call of a C library, has to see to it that nothing above it has a destructor.
//!
//! PANICS never reach C. One in `apply` is undone and stops the node, because a replica that skips an
//! entry has diverged. One in a callback ends the process.
//!
//! SIGNALS. The trap passes faults outside windows on to Rust's own handler, so that a stack overflow
//! elsewhere is reported as always.
//!
//! THREADS. A replica has its own event loop and stays on its thread: it is not `Send`.
//!
//! WHO FREES WHAT. Dropping a replica closes it, after it has handed over, and frees everything.

use std::ffi::{c_void, CStr, CString};
use std::os::raw::{c_char, c_int};
use std::panic::{catch_unwind, AssertUnwindSafe};
use std::ptr::{self, addr_of, addr_of_mut};
use std::{cell::Cell, fmt, mem, ops::Deref, process, slice};

#[allow(warnings)]
mod c {
    include!("bindings.rs");
}

// ---- errors ---------------------------------------------------------------------------------------

/// An error code from error.h, with the library's message if it gave one.
#[derive(Debug)]
pub struct Error(c_int, String);

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let text = unsafe { CStr::from_ptr(c::rguard_strerror(self.0)) };
        write!(f, "{} {}", text.to_string_lossy(), self.1)
    }
}

impl std::error::Error for Error {}

fn check(rv: c_int) -> Result<(), Error> {
    if rv == 0 {
        Ok(())
    } else {
        Err(Error(rv, String::new()))
    }
}

// ---- state ----------------------------------------------------------------------------------------

/// Types of which every bit pattern is a value: rollbacks, snapshots and restarts copy their bytes.
///
/// # Safety
/// No references, no `bool`, no enum, nothing with a destructor. `plain!` makes structs that keep to it.
pub unsafe trait Plain: Copy + 'static {}
unsafe impl Plain for u8 {}
unsafe impl Plain for u64 {}
unsafe impl<T: Plain, const N: usize> Plain for [T; N] {}

macro_rules! plain {
    (struct $name:ident { $($field:ident: $type:ty,)* }) => {
        #[repr(C)]
        #[derive(Clone, Copy)]
        struct $name {
            $($field: $type,)*
        }
        unsafe impl $crate::raftguard::Plain for $name where $($type: $crate::raftguard::Plain),* {}
    };
}
pub(crate) use plain;

/// Records in guarded memory, zeros at first. It reads like a slice.
pub struct Table<T> {
    records: *mut T,
    len: usize,
}

impl<T: Plain> Table<T> {
    /// The only way to write: it declares the record, so that a violation can undo what follows.
    pub fn edit(&mut self, i: usize) -> &mut T {
        let record = unsafe { &mut slice::from_raw_parts_mut(self.records, self.len)[i] };
        unsafe { c::rguard_touch(record as *mut T as *mut c_void, mem::size_of::<T>()) };
        record
    }

    fn bytes(&self) -> usize {
        self.len.saturating_mul(mem::size_of::<T>()) // too many are refused, not wrapped
    }
}

impl<T: Plain> Deref for Table<T> {
    type Target = [T];
    fn deref(&self) -> &[T] {
        unsafe { slice::from_raw_parts(self.records, self.len) }
    }
}

// ---- replica --------------------------------------------------------------------------------------

/// Applies a command, in the same way on every replica. The proposer gets the result.
pub type Apply<T> = fn(&mut Table<T>, &[u8]) -> usize;

pub struct Replica<T: Plain>(*mut Node<T>);

/// The part of a replica that C points to, and that must therefore never move.
struct Node<T> {
    uv: c::uv_loop_t,
    raft: c::raft,
    engine: c::rguard_engine,
    arena: *mut c::rguard_arena,
    handle: *mut c::rguard_replica,
    names: Vec<CString>,
    table: Table<T>,
    apply: Apply<T>,
}

impl<T: Plain> Replica<T> {
    /// Starts node `id` (1, 2, ...) of the cluster at `addresses` ("127.0.0.1:9001", ...). Its log
    /// is in `dir`, which must exist. Its state is a table of `records` records.
    pub fn start(
        dir: &str,
        id: usize,
        addresses: &[String],
        records: usize,
        apply: Apply<T>,
    ) -> Result<Self, Error> {
        let names = addresses.iter().map(String::as_str).chain([dir]).map(CString::new);
        let names = names.collect::<Result<_, _>>().expect("a name has no zero byte");
        let replica = Self::unopened(names, records, apply)?;
        unsafe { open(replica.0, id)? };
        Ok(replica)
    }

    fn unopened(names: Vec<CString>, records: usize, apply: Apply<T>) -> Result<Self, Error> {
        unsafe {
            let node = Box::into_raw(Box::new(Node {
                uv: mem::zeroed(),
                raft: mem::zeroed(),
                engine: mem::zeroed(),
                arena: ptr::null_mut(),
                handle: ptr::null_mut(),
                names,
                table: Table { records: ptr::null_mut(), len: records },
                apply,
            }));
            let rv = c::uv_loop_init(addr_of_mut!((*node).uv));
            if rv != 0 {
                drop(Box::from_raw(node));
                return Err(Error(rv, String::new()));
            }
            let replica = Replica(node); // on failure it is dropped, as far as it got
            make_table(node)?;
            Ok(replica)
        }
    }

    /// Proposes a command. `done` gets what it returned, or why that is not known; an error here means
    /// that it was not proposed and `done` will not be called. Only the leader takes commands.
    pub fn propose<F>(&mut self, command: &[u8], done: F) -> Result<(), Error>
    where
        F: FnOnce(Result<usize, Error>) + 'static,
    {
        unsafe extern "C" fn call<F: FnOnce(Result<usize, Error>)>(
            done: *mut c_void,
            status: c_int,
            answer: *mut c_void,
            _index: u64,
        ) {
            let done = Box::from_raw(done as *mut F);
            or_abort(|| done(check(status).map(|_| answer as usize)));
        }
        let bytes = command.as_ptr() as *const c_void;
        with_callback(done, |done| unsafe {
            c::rguard_propose((*self.0).handle, bytes, command.len(), Some(call::<F>), done)
        })
    }

    /// Calls `done` when the table shows all that was committed before. Only the leader can tell.
    pub fn read<F>(&mut self, done: F) -> Result<(), Error>
    where
        F: FnOnce(Result<(), Error>) + 'static,
    {
        unsafe extern "C" fn call<F: FnOnce(Result<(), Error>)>(done: *mut c_void, status: c_int) {
            let done = Box::from_raw(done as *mut F);
            or_abort(|| done(check(status)));
        }
        with_callback(done, |done| unsafe {
            c::rguard_read_barrier((*self.0).handle, Some(call::<F>), done)
        })
    }

    /// Runs the event loop once, callbacks included. With `wait` it sleeps until there is work.
    pub fn turn(&mut self, wait: bool) {
        let mode = if wait { c::UV_RUN_ONCE } else { c::UV_RUN_NOWAIT };
        unsafe { c::uv_run(addr_of_mut!((*self.0).uv), mode) };
    }

    pub fn table(&self) -> &Table<T> {
        unsafe { &(*self.0).table }
    }
}

impl<T: Plain> Drop for Replica<T> {
    fn drop(&mut self) {
        unsafe extern "C" fn closed(open: *mut c_void) {
            (*(open as *const Cell<bool>)).set(false);
        }
        let node = self.0;
        unsafe {
            let open = Cell::new(!(*node).handle.is_null());
            if open.get() {
                let open = &open as *const Cell<bool> as *mut c_void;
                c::rguard_replica_close((*node).handle, Some(closed), open);
            }
            while open.get() {
                self.turn(true);
            }
            c::uv_loop_close(addr_of_mut!((*node).uv));
            c::rguard_arena_destroy((*node).arena);
            drop(Box::from_raw(node));
        }
    }
}

unsafe fn make_table<T: Plain>(node: *mut Node<T>) -> Result<(), Error> {
    let options = c::rguard_arena_options {
        size: mem::size_of::<c::rguard_arena_options>(),
        name: b"table\0".as_ptr() as *const c_char,
        bytes: (*node).table.bytes().saturating_add(1 << 16),
        slots: c::RGUARD_SLOTS_GUARDED as c_int,
        ..mem::zeroed()
    };
    check(c::rguard_arena_create(&options, addr_of_mut!((*node).arena)))?;
    check(restore::<T>(node as *mut c_void, ptr::null(), 0))
}

unsafe fn open<T: Plain>(node: *mut Node<T>, id: usize) -> Result<(), Error> {
    let (dir, addresses) = (*node).names.split_last().unwrap();
    let peer = |(i, address): (usize, &CString)| c::rguard_peer {
        id: i as u64 + 1,
        address: address.as_ptr(),
    };
    let peers: Vec<_> = addresses.iter().enumerate().map(peer).collect();
    (*node).engine = c::rguard_engine {
        size: mem::size_of::<c::rguard_engine>(),
        user: node as *mut c_void,
        apply: Some(apply::<T>),
        snapshot: Some(snapshot::<T>),
        restore: Some(restore::<T>),
        arenas: addr_of_mut!((*node).arena),
        n_arenas: 1,
        ..mem::zeroed()
    };
    let options = c::rguard_replica_options {
        size: mem::size_of::<c::rguard_replica_options>(),
        raft: addr_of_mut!((*node).raft),
        loop_: addr_of_mut!((*node).uv),
        dir: dir.as_ptr(),
        id: id as u64,
        address: peers[id - 1].address,
        peers: peers.as_ptr(),
        n_peers: peers.len(),
        engine: addr_of!((*node).engine),
        policy: c::RGUARD_POLICY_REWIND as c_int,
        log: Some(log),
        ..mem::zeroed()
    };
    let mut why = [0; 256];
    let mut rv =
        c::rguard_replica_open(&options, addr_of_mut!((*node).handle), why.as_mut_ptr(), why.len());
    if rv == 0 {
        rv = c::rguard_replica_start((*node).handle, why.as_mut_ptr(), why.len());
    }
    check(rv).map_err(|e| Error(e.0, CStr::from_ptr(why.as_ptr()).to_string_lossy().into()))
}

// ---- what C calls ---------------------------------------------------------------------------------

unsafe extern "C" fn apply<T: Plain>(
    node: *mut c_void,
    _index: u64,
    command: *const c_void,
    len: usize,
    answer: *mut *mut c_void,
) -> c_int {
    let node = node as *mut Node<T>;
    let command = slice::from_raw_parts(command as *const u8, len);
    match catch_unwind(AssertUnwindSafe(|| ((*node).apply)(&mut (*node).table, command))) {
        Ok(value) => {
            *answer = value as *mut c_void;
            0
        }
        Err(panic) => {
            mem::forget(panic); // to drop it could panic again
            c::RGUARD_EREFUSED
        }
    }
}

unsafe extern "C" fn snapshot<T: Plain>(
    node: *mut c_void,
    data: *mut *mut c_void,
    len: *mut usize,
) -> c_int {
    let table = &(*(node as *mut Node<T>)).table;
    let copy = c::malloc(table.bytes() as _); // libraft frees it
    if copy.is_null() {
        return c::RGUARD_EBUSY; // The replica tries again later.
    }
    ptr::copy_nonoverlapping(table.records as *const u8, copy as *mut u8, table.bytes());
    *data = copy;
    *len = table.bytes();
    0
}

unsafe extern "C" fn restore<T: Plain>(
    node: *mut c_void,
    data: *const c_void,
    len: usize,
) -> c_int {
    let node = node as *mut Node<T>;
    let bytes = (*node).table.bytes();
    if len != 0 && len != bytes {
        return c::RGUARD_EUNSUPPORTED;
    }
    let mut slot = ptr::null_mut();
    let mut rv = c::rguard_arena_reset((*node).arena);
    if rv == 0 {
        rv = c::rguard_alloc((*node).arena, bytes, &mut slot);
    }
    if rv == 0 {
        ptr::write_bytes(slot as *mut u8, 0, bytes);
        (*node).table.records = slot as *mut T;
    }
    if rv == 0 && len != 0 {
        ptr::copy_nonoverlapping(data as *const u8, slot as *mut u8, len);
    }
    rv
}

/// Warnings and errors go to standard error. C prints them: it has to work after any fault.
unsafe extern "C" fn log(user: *mut c_void, level: c_int, line: *const c_char) {
    if level >= c::RGUARD_LOG_WARN as c_int {
        c::rguard_log_stderr(user, level, line);
    }
}

/// Lends `done` to C, which calls it once; or takes it back when C has refused.
fn with_callback<F>(done: F, ask: impl FnOnce(*mut c_void) -> c_int) -> Result<(), Error> {
    let done = Box::into_raw(Box::new(done));
    let rv = ask(done as *mut c_void);
    if rv != 0 {
        drop(unsafe { Box::from_raw(done) });
    }
    check(rv)
}

fn or_abort(callback: impl FnOnce()) {
    catch_unwind(AssertUnwindSafe(callback)).unwrap_or_else(|_| process::abort());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(table: &mut Table<[u64; 2]>, command: &[u8]) -> usize {
        table.edit(command.len())[1] += 1;
        table[command.len()][1] as usize
    }

    #[test]
    fn a_table_survives_its_snapshot() {
        let replica = Replica::unopened(vec![], 3, count).unwrap();
        let node = replica.0 as *mut c_void;
        let (mut data, mut len, mut answer) = (ptr::null_mut(), 0, ptr::null_mut());
        unsafe {
            assert_eq!(apply::<[u64; 2]>(node, 1, "ab".as_ptr() as _, 2, &mut answer), 0);
            assert_eq!(answer as usize, 1);
            assert_eq!(snapshot::<[u64; 2]>(node, &mut data, &mut len), 0);
            assert_eq!(restore::<[u64; 2]>(node, ptr::null(), 0), 0);
            assert_eq!(replica.table()[..], [[0, 0]; 3]);
            assert_eq!(restore::<[u64; 2]>(node, data, len - 1), c::RGUARD_EUNSUPPORTED);
            assert_eq!(restore::<[u64; 2]>(node, data, len), 0);
            assert_eq!(replica.table()[..], [[0, 0], [0, 0], [0, 1]]);
            c::free(data);
        }
    }

    #[test]
    fn a_panic_ends_before_c() {
        let replica = Replica::unopened(vec![], 3, count).unwrap();
        let node = replica.0 as *mut c_void;
        let out_of_bounds = "abcd".as_ptr() as *const c_void;
        let rv = unsafe { apply::<[u64; 2]>(node, 1, out_of_bounds, 4, &mut ptr::null_mut()) };
        assert_eq!(rv, c::RGUARD_EREFUSED);
    }

    #[test]
    fn too_many_records_are_refused() {
        assert!(Replica::unopened(vec![], usize::MAX / 8, count).is_err());
    }
}
