//! Predicts the cost of resizing a large table.
//!
//! Lua 5.1 hashes a number modulo the table's size minus one. Keys can therefore be spread well at one size and all
//! collide at the next. The resize then takes quadratic time, many seconds, within one instruction. The only chance to
//! prevent that is the allocation of the new hash part. The allocator is not told which table is being resized, so
//! this module examines every large block that has the size of a hash part.

use std::cell::RefCell;
use std::ffi::{c_int, c_void};

use mlua_sys as ffi;

/// A smaller table is resized within milliseconds even if all its keys collide.
const NODES_MIN: usize = 4096;
const CHAIN_LENGTH_FREE: u32 = 64;

#[repr(C)]
struct TaggedValue {
    bits: u64,
    tag: c_int,
}

/// `Node` of lobject.h.
#[repr(C)]
struct Node {
    value: TaggedValue,
    key: TaggedValue,
    next: *const c_void,
}

pub(super) fn is_large_hash_part(bytes: usize) -> bool {
    let node = size_of::<Node>();
    bytes >= NODES_MIN * node && bytes.is_multiple_of(node) && (bytes / node).is_power_of_two()
}

/// The live blocks that may be large hash parts. A string of the same size is harmless: no pointer is followed.
#[derive(Default)]
pub(super) struct HashParts(RefCell<Vec<*const [Node]>>);

impl HashParts {
    /// # Safety
    /// `block` must be a new allocation of `bytes` bytes, and must be removed before it is freed or moved.
    pub unsafe fn insert(&self, block: *mut u8, bytes: usize) {
        // SAFETY: the block is not in use yet.
        unsafe { block.write_bytes(0, bytes) };
        let nodes = std::ptr::slice_from_raw_parts(block.cast::<Node>(), bytes / size_of::<Node>());
        self.0.borrow_mut().push(nodes);
    }

    pub fn remove(&self, block: *mut u8) {
        self.0.borrow_mut().retain(|nodes| !std::ptr::addr_eq(*nodes, block));
    }

    /// The most collisions between numeric keys that any table would have in a hash part of this size.
    pub fn rehash_steps(&self, bytes: usize) -> usize {
        // SAFETY: the blocks are live and initialised, and any bits are a valid `Node`.
        let steps = |nodes: &*const [Node]| collisions(unsafe { &**nodes }, bytes / size_of::<Node>());
        self.0.borrow().iter().map(steps).max().unwrap_or(0)
    }
}

fn collisions(nodes: &[Node], capacity: usize) -> usize {
    let mut chains = vec![0u32; capacity - 1];
    let mut collisions = 0usize;
    let numeric = nodes.iter().filter(|node| node.key.tag == ffi::LUA_TNUMBER && node.value.tag != ffi::LUA_TNIL);
    for node in numeric {
        let hash = (node.key.bits as u32).wrapping_add((node.key.bits >> 32) as u32);
        let chain = &mut chains[hash as usize % (capacity - 1)];
        // Short chains are normal, above all when a large table is tried against the size of a small one.
        collisions = collisions.saturating_add(chain.saturating_sub(CHAIN_LENGTH_FREE) as usize);
        *chain += 1;
    }
    collisions
}
