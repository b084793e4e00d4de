//! A global allocator that counts the current thread's allocations, so that a fuzz target can bound
//! its memory.

#![expect(unsafe_code, reason = "an allocator is unsafe by its trait; this one hands all on")]

use std::{
    alloc::{GlobalAlloc, Layout, System},
    cell::Cell,
};

thread_local! {
    /// The currently allocated bytes and their peak, since the last [`peak_of`] began.
    static TAKEN: Cell<(isize, isize)> = const { Cell::new((0, 0)) };
}

/// A program that measures its memory declares this as its `#[global_allocator]`.
#[derive(Debug)]
pub struct CountingAllocator;

fn note(more: usize, less: usize) {
    // An exiting thread may still free memory after its thread-local counter is destroyed.
    let _ = TAKEN.try_with(|taken| {
        let (now, most) = taken.get();
        let now = now.wrapping_add_unsigned(more).wrapping_sub_unsigned(less);
        taken.set((now, most.max(now)));
    });
}

// SAFETY: every call goes to the system's allocator as it is.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        note(layout.size(), 0);
        // SAFETY: the caller keeps the promises of `alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        note(layout.size(), 0);
        // SAFETY: the caller keeps the promises of `alloc_zeroed`.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        note(0, layout.size());
        // SAFETY: the caller keeps the promises of `dealloc`.
        unsafe { System.dealloc(at, layout) }
    }

    unsafe fn realloc(&self, at: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        note(size, layout.size());
        // SAFETY: the caller keeps the promises of `realloc`.
        unsafe { System.realloc(at, layout, size) }
    }
}

/// Panics unless [`CountingAllocator`] is installed, since memory bounds would pass vacuously.
pub(crate) fn assert_is_counting() {
    let (_, peak) = peak_of(|| std::hint::black_box(Box::new(0_u8)));
    assert!(peak > 0, "the global allocator must be `CountingAllocator`");
}

/// Returns the closure's result, and the most bytes that it had allocated at once.
pub fn peak_of<T>(run: impl FnOnce() -> T) -> (T, usize) {
    TAKEN.set((0, 0));
    let result = run();
    (result, usize::try_from(TAKEN.get().1).unwrap_or(0))
}

/// Returns the bytes that this thread has allocated and not freed.
pub fn allocated() -> isize {
    TAKEN.get().0
}
