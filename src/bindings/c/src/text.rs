//! Text and bytes that a structure owns, and that C sees as plain pointers.

use std::{
    ffi::{CString, c_char},
    ptr,
};

/// Most text fields of an event are empty, and share this byte instead of allocating.
static EMPTY: c_char = 0;

/// Text from the library: UTF-8 with a final zero byte, and never NULL.
#[derive(Debug)]
#[repr(transparent)]
pub struct emnet_text(*const c_char);

// SAFETY: it owns its text, which never changes.
unsafe impl Send for emnet_text {}
// SAFETY: as above.
unsafe impl Sync for emnet_text {}

impl emnet_text {
    /// A zero byte in another member's text becomes U+FFFD, because it would hide the rest.
    pub(crate) fn new(text: impl ToString) -> Self {
        let mut text = text.to_string();
        if text.contains('\0') {
            text = text.replace('\0', "\u{fffd}");
        }
        Self(CString::new(text).expect("it has no zero byte").into_raw())
    }

    pub(crate) fn or_empty(text: Option<impl ToString>) -> Self {
        text.map_or_default(Self::new)
    }
}

impl Default for emnet_text {
    fn default() -> Self {
        Self(&raw const EMPTY)
    }
}

impl Drop for emnet_text {
    fn drop(&mut self) {
        if !ptr::eq(self.0, &raw const EMPTY) {
            // SAFETY: every other pointer comes from `into_raw` in `new`.
            drop(unsafe { CString::from_raw(self.0.cast_mut()) });
        }
    }
}

/// Bytes from the library. No zero byte follows them, and they may be unaligned, so copy a
/// structure out with memcpy(). This structure never grows.
#[derive(Debug)]
#[repr(C)]
pub struct emnet_bytes {
    /// Never NULL.
    data: *const u8,
    /// The number of bytes.
    size: usize,
}

// SAFETY: it owns its bytes, which never change.
unsafe impl Send for emnet_bytes {}
// SAFETY: as above.
unsafe impl Sync for emnet_bytes {}

impl emnet_bytes {
    pub(crate) fn new(bytes: impl Into<Box<[u8]>>) -> Self {
        let bytes = Box::into_raw(bytes.into());
        Self { data: bytes.cast(), size: bytes.len() }
    }
}

impl Default for emnet_bytes {
    fn default() -> Self {
        Self::new([])
    }
}

impl Drop for emnet_bytes {
    fn drop(&mut self) {
        let bytes = ptr::slice_from_raw_parts_mut(self.data.cast_mut(), self.size);
        // SAFETY: both fields come from `into_raw` in `new`.
        drop(unsafe { Box::from_raw(bytes) });
    }
}
