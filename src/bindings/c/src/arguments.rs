//! Checks and converts the pointers that C passes.

use std::{
    ffi::{c_char, c_void},
    fmt::Display,
    mem::MaybeUninit,
    slice,
};

use emnetchain_client::{argument::is_clipped, limits::ARGUMENT_BYTES_MAX};

use crate::error::{Failure, emnet_result::EMNET_TOO_LARGE};

pub(crate) fn required<T>(name: &str, pointer: Option<T>) -> Result<T, Failure> {
    pointer.ok_or_else(|| Failure::invalid(format!("`{name}` is NULL")))
}

/// Sets an output to NULL, which it remains if the function fails, and returns it.
pub(crate) fn cleared<T: Default>(output: Option<&mut MaybeUninit<T>>) -> Option<&mut T> {
    output.map(|output| output.write(T::default()))
}

/// Copies text. Of an overlong one it reads only a prefix, which is still over every limit.
///
/// # Safety
/// `pointer` is null, or points to text that ends with a zero byte.
pub(crate) unsafe fn text(name: &str, pointer: *const c_char) -> Result<String, Failure> {
    let pointer = required(name, Some(pointer).filter(|it| !it.is_null()))?;
    // SAFETY: the caller guarantees the zero byte, and the search ends there.
    let bytes = unsafe {
        let size = (0..=ARGUMENT_BYTES_MAX).take_while(|at| *pointer.add(*at) != 0).count();
        slice::from_raw_parts(pointer.cast::<u8>(), size)
    };
    if bytes.len() > ARGUMENT_BYTES_MAX {
        // The prefix may end inside a character.
        return Ok(String::from_utf8_lossy(bytes).into_owned());
    }
    let text = str::from_utf8(bytes);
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
    if size > limit {
        return Err(too_large("the message", size, limit));
    }
    if size == 0 {
        return Ok(&[]);
    }
    let data = required("data", Some(data).filter(|it| !it.is_null()))?;
    // SAFETY: the caller guarantees the size.
    Ok(unsafe { slice::from_raw_parts(data.cast(), size) })
}

/// Checks the size of a text from [`text`].
pub(crate) fn check_size(subject: &str, text: &str, limit: usize) -> Result<(), Failure> {
    if is_clipped(text) {
        return Err(too_large(subject, format!("more than {ARGUMENT_BYTES_MAX}"), limit));
    }
    if text.len() > limit { Err(too_large(subject, text.len(), limit)) } else { Ok(()) }
}

fn too_large(subject: &str, size: impl Display, limit: usize) -> Failure {
    Failure::new(EMNET_TOO_LARGE, format!("{subject} has {size} bytes, over the limit of {limit}"))
}
