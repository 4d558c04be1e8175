// SPDX-License-Identifier: Apache-2.0

//! A replicated state that any thread can use, on any member (docs/guide/rust.md). No caller needs
//! `unsafe`.
//!
//! 1. Implement [`Engine`] for a small state in memory, or [`Store`] for a large one or a database.
//! 2. Run it as a [`Program`], which gives it flags, probes and signals. Or open a [`Service`].
//! 3. Make requests that block, or get a future for each: a [`Request`].
//!
//! Rust's default allocator and all C libraries use the guarded heap. A memory fault in `unsafe`
//! code or in C restarts the process in place, so nothing ever jumps over a destructor.

// Clippy 1.63 takes the constant inside `thread_local!` for a mistake.
#![allow(clippy::declare_interior_mutable_const)]

mod callback;
mod engine;
mod error;
#[doc(hidden)]
pub mod failpoint;
mod found;
mod leader;
mod listener;
mod plant;
mod program;
mod request;
mod service;
mod snapshot;
mod store;
#[allow(dead_code, non_camel_case_types)]
mod sys;

pub use engine::Engine;
pub use error::{not_now, Error};
pub use error::{EBUSY, EDRAINING, ENOTLEADER, EOLDMEMBER, EREFUSED, EREJECTED, ETOOBIG};
pub use listener::Listener;
pub use program::{flag, Program};
pub use request::Request;
pub use service::{Options, Service};
pub use snapshot::{Files, Stream};
pub use store::{Mark, Position, Reader, Store, Stored};

/// Programs of 0.9 give this to [`Program::new`] or as [`Options::defaults`]. It means the same as 0.
pub const DEFAULTS_0_9: u64 = sys::RGUARD_DEFAULTS_0_9 as u64;

/// This reference makes the linker keep the guarded heap, whatever else the program calls.
#[cfg(not(feature = "asan"))]
#[used]
static KEEPS_THE_HEAP: unsafe extern "C" fn() -> callback::Ptr = rguard_heap_interface;

#[cfg(not(feature = "asan"))]
extern "C" {
    fn rguard_heap_interface() -> callback::Ptr;
}
