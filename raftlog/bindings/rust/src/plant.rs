// SPDX-License-Identifier: Apache-2.0

//! The bugs that rguard-sanitize plants, to prove that a tool sees the program's code (plant.h).
//!
//! Their function is generic so that it is compiled in the program's crate, and with its flags. None
//! of the bugs touches the engine's state.

use crate::callback::Ptr;
use std::{ffi::CStr, os::raw::c_char, ptr, thread};

// A stack without frame pointers ends at the caller of these, so Rust's allocator must not come between.
extern "C" {
    fn malloc(bytes: usize) -> Ptr;
    fn free(block: Ptr);
}

/// Only a test node has the bugs.
pub fn planter<E>() -> Option<unsafe extern "C" fn(*const c_char)> {
    cfg!(feature = "test-node").then_some(rguard_plant_::<E>)
}

/// rguard-sanitize knows a planted bug by the name of this function.
#[allow(unknown_lints, clippy::extra_unused_type_parameters)]
unsafe extern "C" fn rguard_plant_<E>(bug: *const c_char) {
    let (bug, block) = (CStr::from_ptr(bug).to_bytes(), malloc(1));
    if block.is_null() {
        return;
    }
    let byte = hide(block.cast::<u8>());
    if bug == b"uninitialised" && *byte == 1 {
        thread::yield_now();
    }
    free(block);
    if bug == b"use_after_free" {
        hide(*byte);
    }
    // A stale copy of its address would hide a single block.
    if bug == b"leak" {
        for _ in 0..64 {
            hide(malloc(1));
        }
    }
}

/// Returns `value` in a way that keeps the compiler from knowing it.
unsafe fn hide<T: Copy>(value: T) -> T {
    ptr::read_volatile(&value)
}
