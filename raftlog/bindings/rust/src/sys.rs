// SPDX-License-Identifier: Apache-2.0

//! What the wrapper uses of raftlog.h and service.h. The structs begin with their size and only grow
//! at their ends, so these declarations also fit later releases.

#![allow(non_camel_case_types)]

pub use std::os::raw::{c_char, c_int, c_void};

pub const ENOMEM: c_int = 12;
pub const EINVAL: c_int = 22;
pub const RGUARD_EUNSUPPORTED: c_int = -20009;
pub const RGUARD_ELOST: c_int = -20023;
pub const RGUARD_EOLDMEMBER: c_int = -20027;
pub const RGUARD_POLICY_RESTART: c_int = 2;
pub const RGUARD_DEFAULTS_0_5: u64 = 500;
pub const RGUARD_DEFAULTS_0_6: u64 = 600;
pub const RGUARD_DEFAULTS_0_7: u64 = 700;
pub const RGUARD_DEFAULTS_0_8: u64 = 800;

pub type Ptr = *mut c_void;

#[repr(C)]
pub struct rguard_peer {
    pub id: u64,
    pub address: *const c_char,
}

#[repr(C)]
pub struct rguard_load {
    pub size: usize,
    pub index: u64,
    pub bytes: u64,
    pub reason: c_int,
    pub stream: Ptr,
}

#[repr(C)]
pub struct rguard_engine {
    pub size: usize,
    pub user: Ptr,
    pub apply: unsafe extern "C" fn(Ptr, u64, *const u8, usize, *mut Ptr) -> c_int,
    pub snapshot: unsafe extern "C" fn(Ptr, *mut Ptr, *mut usize) -> c_int,
    pub restore: unsafe extern "C" fn(Ptr, *const u8, usize) -> c_int,
    pub digest: unsafe extern "C" fn(Ptr) -> u64,
    /// This stands for the fields from `arenas` to `get_seat`, which stay zero.
    pub arenas: [usize; 17],
    pub version: u64,
    pub digest_snapshot: unsafe extern "C" fn(Ptr, *const rguard_load, *mut u64) -> c_int,
}

#[repr(C)]
pub struct rguard_replica_options {
    pub size: usize,
    pub raft: Ptr,
    pub r#loop: Ptr,
    pub dir: *const c_char,
    pub id: u64,
    pub address: *const c_char,
    pub announce: *const c_char,
    pub peers: *const rguard_peer,
    pub n_peers: usize,
    pub engine: *const rguard_engine,
    pub election_ms: u32,
    pub heartbeat_ms: u32,
    pub snapshot_threshold: u32,
    pub snapshot_trailing: u32,
    pub digest_every: u32,
    pub image_every: u32,
    pub max_inflight_bytes: usize,
    pub max_entry_bytes: usize,
    pub policy: c_int,
    pub no_notice: bool,
    pub keep_signals: bool,
    pub keep_sigpipe: bool,
    pub wal_backend: *const c_char,
    pub wal_segment_bytes: usize,
    pub log: Option<unsafe extern "C" fn(Ptr, c_int, *const c_char)>,
    pub log_user: Ptr,
    pub bind: *const c_char,
    pub key_file: *const c_char,
    pub cert_file: *const c_char,
    pub cert_key_file: *const c_char,
    pub ca_file: *const c_char,
    pub join: *const c_char,
    pub removed: Option<unsafe extern "C" fn(Ptr)>,
    pub event: Option<unsafe extern "C" fn(Ptr, *const c_char)>,
    pub transfer_bytes_per_second: u64,
    pub host: Ptr,
    pub group: u64,
    pub repair: c_int,
    pub torn_tail: c_int,
    pub scrub_bytes_per_second: u64,
    pub watch: bool,
    pub stall_ms: u32,
    /// This stands for the fields from `founding` to `role_user`, which stay zero.
    pub founding: [u64; 7],
    pub defaults: u64,
    pub priority: i64,
}

/// This reference makes the linker keep the guarded heap, whatever else the program calls.
#[used]
static KEEPS_THE_HEAP: unsafe extern "C" fn() -> Ptr = rguard_heap_interface;

extern "C" {
    fn rguard_heap_interface() -> Ptr;
    pub fn malloc(bytes: usize) -> Ptr;
    pub fn rguard_strerror(error: c_int) -> *const c_char;
    pub fn rguard_log_stderr(user: Ptr, level: c_int, line: *const c_char);
    pub fn rguard_stream_read(stream: Ptr, to: *mut u8, len: usize) -> c_int;
    pub fn rguard_service_open(
        options: *const rguard_replica_options,
        out: *mut Ptr,
        errmsg: *mut c_char,
        errmsg_cap: usize,
    ) -> c_int;
    pub fn rguard_service_stop(service: Ptr);
    pub fn rguard_service_close(service: Ptr);
    pub fn rguard_submit_versioned(
        service: Ptr,
        version: u64,
        command: *const u8,
        len: usize,
        timeout_ms: u32,
        copy: unsafe extern "C" fn(Ptr, Ptr),
        user: Ptr,
    ) -> c_int;
    pub fn rguard_query(
        service: Ptr,
        query: *const u8,
        len: usize,
        timeout_ms: u32,
        body: unsafe extern "C" fn(Ptr, *const u8, usize) -> c_int,
        user: Ptr,
    ) -> c_int;
}
