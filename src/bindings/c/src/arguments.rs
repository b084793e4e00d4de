//! Checks and converts the pointers that C passes.

use std::{
    ffi::{CStr, c_char, c_void},
    mem::MaybeUninit,
    slice,
};

use crate::error::{Failure, emnet_result::EMNET_TOO_LARGE};

pub(crate) fn required<T>(name: &str, pointer: Option<T>) -> Result<T, Failure> {
    pointer.ok_or_else(|| Failure::invalid(format!("`{name}` is NULL")))
}

/// Sets an output to NULL, which it remains if the function fails, and returns it.
pub(crate) fn cleared<T: Default>(output: Option<&mut MaybeUninit<T>>) -> Option<&mut T> {
    output.map(|output| output.write(T::default()))
}

/// Copies text.
///
/// # Safety
/// `pointer` is null, or points to text that ends with a zero byte.
pub(crate) unsafe fn text(name: &str, pointer: *const c_char) -> Result<String, Failure> {
    let pointer = required(name, Some(pointer).filter(|it| !it.is_null()))?;
    // SAFETY: the caller guarantees the zero byte.
    let text = unsafe { CStr::from_ptr(pointer) }.to_str();
    text.map(str::to_owned).map_err(|why| Failure::invalid(format!("`{name}` is not UTF-8: {why}")))
}

/// Borrows a payload. It checks the size first, so a negative length that C has converted to
/// `size_t` reads no memory.
///
/// # Safety
/// `data` is null, or points to `size` bytes that last for `'a`, or `size` is over the limit.
pub(crate) unsafe fn bytes<'a>(
    data: *const c_void,
    size: usize,
    limit: usize,
) -> Result<&'a [u8], Failure> {
    check_size("`data`", size, limit)?;
    if size == 0 {
        return Ok(&[]);
    }
    let data = required("data", Some(data).filter(|it| !it.is_null()))?;
    // SAFETY: the caller guarantees the size.
    Ok(unsafe { slice::from_raw_parts(data.cast(), size) })
}

pub(crate) fn check_size(subject: &str, size: usize, limit: usize) -> Result<(), Failure> {
    if size <= limit {
        return Ok(());
    }
    let text = format!("{subject} has {size} bytes, over the limit of {limit}");
    Err(Failure::new(EMNET_TOO_LARGE, text))
}
