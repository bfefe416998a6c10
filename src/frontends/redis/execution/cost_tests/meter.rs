//! Counts the pages that a thread reads and the bytes that it allocates.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

#[derive(Clone, Copy, Default, Debug)]
pub struct Cost {
    /// Includes the records of keys.
    pub pages: usize,
    pub bytes: usize,
}

thread_local! {
    static PAGES: Cell<usize> = const { Cell::new(0) };
    static BYTES: Cell<usize> = const { Cell::new(0) };
}

struct CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

// SAFETY: every call is delegated to the system allocator, and counting does not allocate.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        BYTES.set(BYTES.get() + layout.size());
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        unsafe { System.dealloc(memory, layout) }
    }
}

pub fn count_page() {
    PAGES.set(PAGES.get() + 1);
}

pub fn measure<T>(work: impl FnOnce() -> T) -> (T, Cost) {
    let (pages, bytes, result) = (PAGES.get(), BYTES.get(), work());
    (result, Cost { pages: PAGES.get() - pages, bytes: BYTES.get() - bytes })
}
