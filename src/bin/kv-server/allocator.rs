//! mimalloc as the global allocator.
//!
//! The `mimalloc` crate calls the aligned functions for every allocation, which takes three times the instructions.

use std::alloc::{GlobalAlloc, Layout};

use libmimalloc_sys as sys;

/// mimalloc aligns every block of at least this size to it, and a smaller block to at least its size.
const NATURAL_ALIGNMENT: usize = 16;

pub struct Allocator;

fn is_natural(size: usize, align: usize) -> bool {
    align <= NATURAL_ALIGNMENT && align <= size
}

// SAFETY: mimalloc returns null or a block of at least the requested size. The block is aligned by request or by
// `is_natural`, and any block may be passed to `mi_free` and to either function that reallocates.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let (size, align) = (layout.size(), layout.align());
        unsafe { if is_natural(size, align) { sys::mi_malloc(size) } else { sys::mi_malloc_aligned(size, align) } }
            .cast()
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        let (size, align) = (layout.size(), layout.align());
        unsafe { if is_natural(size, align) { sys::mi_zalloc(size) } else { sys::mi_zalloc_aligned(size, align) } }
            .cast()
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        match is_natural(size, layout.align()) {
            true => unsafe { sys::mi_realloc(block.cast(), size) }.cast(),
            false => unsafe { sys::mi_realloc_aligned(block.cast(), size, layout.align()) }.cast(),
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, _: Layout) {
        unsafe { sys::mi_free(block.cast()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_are_aligned_at_every_size() {
        for (size, align) in (1..600).chain([5_000, 70_000]).flat_map(|size| (0..8).map(move |bits| (size, 1 << bits)))
        {
            let [layout, larger] = [size, 3 * size].map(|size| Layout::from_size_align(size, align).unwrap());
            // SAFETY: the sizes are above zero, and each block is freed once, with its layout.
            unsafe {
                let blocks = [Allocator.alloc(layout), Allocator.alloc(layout), Allocator.alloc_zeroed(layout)];
                assert!(blocks.iter().all(|block| !block.is_null() && block.addr() % align == 0), "{layout:?}");
                let blocks = blocks.map(|block| Allocator.realloc(block, layout, larger.size()));
                assert!(blocks.iter().all(|block| !block.is_null() && block.addr() % align == 0), "{larger:?}");
                assert!(std::slice::from_raw_parts(blocks[2], size).iter().all(|byte| *byte == 0));
                blocks.into_iter().for_each(|block| Allocator.dealloc(block, larger));
            }
        }
    }
}
