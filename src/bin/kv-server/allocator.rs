//! The global allocator: mimalloc for small blocks, and the system's for large ones.
//!
//! mimalloc keeps separate pages for each thread and size. With large blocks of many sizes that other threads free,
//! such as log entries, those pages took four times the memory of the blocks.
//!
//! The `mimalloc` crate calls the aligned functions for every allocation, which takes three times the instructions.

use std::alloc::{GlobalAlloc, Layout, System};

use libmimalloc_sys as sys;

/// mimalloc aligns every block of at least this size to it, and a smaller block to at least its size.
const NATURAL_ALIGNMENT: usize = 16;
/// Above this size, mimalloc's pages grow from 64 KiB to 512 KiB.
const SMALL_BYTES_MAX: usize = 10 << 10;

pub struct Allocator;

fn is_natural(size: usize, align: usize) -> bool {
    align <= NATURAL_ALIGNMENT && align <= size
}

/// Inlined, this would make every small allocation set up a stack frame.
#[inline(never)]
unsafe fn alloc_large(layout: Layout) -> *mut u8 {
    unsafe { System.alloc(layout) }
}

// SAFETY: both allocators return null or a block of at least the requested size, which is aligned by request or by
// `is_natural`. A block's size tells which allocator has it, and any of mimalloc's blocks may be passed to `mi_free`
// and to either function that reallocates.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        match (layout.size(), layout.align()) {
            (size, _) if size > SMALL_BYTES_MAX => unsafe { alloc_large(layout) },
            (size, align) if is_natural(size, align) => unsafe { sys::mi_malloc(size) }.cast(),
            (size, align) => unsafe { sys::mi_malloc_aligned(size, align) }.cast(),
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        match (layout.size(), layout.align()) {
            (size, _) if size > SMALL_BYTES_MAX => unsafe { System.alloc_zeroed(layout) },
            (size, align) if is_natural(size, align) => unsafe { sys::mi_zalloc(size) }.cast(),
            (size, align) => unsafe { sys::mi_zalloc_aligned(size, align) }.cast(),
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        match (layout.size() > SMALL_BYTES_MAX, size > SMALL_BYTES_MAX) {
            (false, false) if is_natural(size, layout.align()) => unsafe { sys::mi_realloc(block.cast(), size) }.cast(),
            (false, false) => unsafe { sys::mi_realloc_aligned(block.cast(), size, layout.align()) }.cast(),
            (true, true) => unsafe { System.realloc(block, layout, size) },
            _ => unsafe {
                let moved = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
                if !moved.is_null() {
                    moved.copy_from_nonoverlapping(block, size.min(layout.size()));
                    self.dealloc(block, layout);
                }
                moved
            },
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        match layout.size() > SMALL_BYTES_MAX {
            true => unsafe { System.dealloc(block, layout) },
            false => unsafe { sys::mi_free(block.cast()) },
        }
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
                blocks[0].write_bytes(7, size);
                let blocks = blocks.map(|block| Allocator.realloc(block, larger, size));
                assert!(std::slice::from_raw_parts(blocks[0], size).iter().all(|byte| *byte == 7));
                blocks.into_iter().for_each(|block| Allocator.dealloc(block, layout));
            }
        }
    }
}
