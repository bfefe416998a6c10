//! Lua's allocator. It enforces the memory limit, and interrupts C functions that build large results.

use std::alloc::{self, Layout};
use std::cell::Cell;
use std::ffi::c_void;
use std::ptr::null_mut;

use super::rehash::{self, HashParts};
use super::{Lua, Shared};
use crate::budget::{Limit, MEMORY_BYTES_MAX, OBJECT_BYTES_MAX};

const ALIGNMENT: usize = 8;
const BYTES_PER_STEP: usize = 1024;
const STRING_HEADER_BYTES: usize = 32;

#[derive(Default)]
pub(super) struct Heap {
    pub bytes: Cell<usize>,
    pub largest: Cell<usize>,
    hash_parts: HashParts,
}

/// Accounts for a block that grows.
fn admit(shared: &Shared, old_size: usize, size: usize) -> Result<(), Limit> {
    let Shared { heap, meter, .. } = shared;
    if (heap.bytes.get() - old_size).saturating_add(size) > MEMORY_BYTES_MAX {
        return Err(meter.stop(Limit::Memory));
    }
    if size > heap.largest.get() {
        heap.largest.set(size);
        let (interval, state) = (meter.check_interval(), shared.main_thread.get());
        meter.expect_objects_of(size);
        if meter.check_interval() != interval && !state.is_null() {
            Lua { state, shared }.install_hook();
        }
    }
    if rehash::is_large_hash_part(size) {
        meter.charge(heap.hash_parts.rehash_steps(size))?;
    } else if size > OBJECT_BYTES_MAX + STRING_HEADER_BYTES && shared.may_raise.get() {
        // Arguments and stored values, which Rust code pushes, have the node's own limits instead.
        return Err(meter.stop(Limit::Memory));
    }
    meter.charge(1 + size / BYTES_PER_STEP)
}

/// A `lua_Alloc`.
pub(super) unsafe extern "C" fn allocate(
    shared: *mut c_void,
    block: *mut c_void,
    old_size: usize,
    size: usize,
) -> *mut c_void {
    // SAFETY: `Vm::new` sets the user data to its `Shared`.
    let shared: &Shared = unsafe { &*shared.cast() };
    if size > old_size && admit(shared, old_size, size).is_err() && shared.may_raise.get() {
        return null_mut();
    }
    let (heap, block) = (&shared.heap, block.cast::<u8>());
    heap.bytes.set(heap.bytes.get() - old_size + size);
    if rehash::is_large_hash_part(old_size) {
        heap.hash_parts.remove(block);
    }
    // SAFETY: `block` is null if `old_size` is zero, and was otherwise allocated here with that size. Sizes are within
    // the memory limit or are those of existing slices, so the layouts are valid.
    unsafe {
        let layout = |size| Layout::from_size_align_unchecked(size, ALIGNMENT);
        let new = match (old_size, size) {
            (0, 0) => return null_mut(),
            (_, 0) => {
                alloc::dealloc(block, layout(old_size));
                return null_mut();
            }
            (0, _) => alloc::alloc(layout(size)),
            _ => alloc::realloc(block, layout(old_size), size),
        };
        if new.is_null() {
            alloc::handle_alloc_error(layout(size));
        }
        if old_size == 0 && rehash::is_large_hash_part(size) {
            heap.hash_parts.insert(new, size);
        }
        new.cast()
    }
}
