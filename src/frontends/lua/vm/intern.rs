//! The hash of Lua strings. `intern.h` makes Lua use it.

use std::ffi::c_uint;

use xxhash_rust::xxh3::xxh3_64;

/// Strings up to this length get Lua's hash over all their bytes, so `pairs` visits such keys in the same order as in
/// Redis. That hash is too slow for longer strings: a script that appends to one hashes it again each time.
const SHORT_BYTES_MAX: usize = 256;

/// # Safety
/// `bytes` must point to `length` bytes, unless `length` is zero.
#[unsafe(no_mangle)]
unsafe extern "C" fn kv_lua_hash(bytes: *const u8, length: usize) -> c_uint {
    if length == 0 {
        return 0;
    }
    // SAFETY: the caller guarantees it.
    let bytes = unsafe { std::slice::from_raw_parts(bytes, length) };
    if length > SHORT_BYTES_MAX {
        return xxh3_64(bytes) as c_uint;
    }
    let mix = |hash: c_uint, byte: &u8| hash ^ (hash << 5).wrapping_add(hash >> 2).wrapping_add((*byte).into());
    bytes.iter().rfold(length as c_uint, mix)
}
