//! Reads the keys for access tokens. Each line of the file is empty, a comment, an HS256 secret, or
//! part of one PEM block. Any other line is an error, so no key is ever skipped.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use super::{jws::AccessKey, pem, secret};
use crate::{
    base::limits::ACCESS_KEYS_MAX,
    platform::{
        secrets::{Exposed, expect_private},
        text::read_text,
    },
};

/// The longest secret or PEM block. A public RSA key of 8,192 bits takes under 1,500 bytes.
const KEY_BYTES_MAX: usize = 16 * 1024;

/// Why a file of keys cannot be used. The error never quotes the file, which may hold secrets.
#[derive(Debug, thiserror::Error)]
pub enum KeyFileError {
    #[error(transparent)]
    Exposed(#[from] Exposed),
    #[error("{} cannot be read: {source}", path.display())]
    Unreadable { path: PathBuf, source: io::Error },
    #[error("{}, line {line}: {why}", path.display())]
    Invalid { path: PathBuf, line: usize, why: BadLine },
    #[error("{} has no key; make one with `head -c 32 /dev/urandom | base64`", .0.display())]
    Empty(PathBuf),
}

/// Why a line of the file is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadLine {
    #[error("the file may have {ACCESS_KEYS_MAX} keys, and this is one more; remove unused keys")]
    OneTooMany,
    #[error("a key may have {KEY_BYTES_MAX} bytes at most")]
    TooLong,
    #[error("it has a carriage return without a line feed; end each line with a line feed")]
    CarriageReturn,
    #[error(
        "in PEM, -----BEGIN …----- and -----END …----- must each be alone on their lines, with the \
         key between them; look for a missing line break"
    )]
    Boundary,
    #[error("the PEM block that begins here has no matching -----END line")]
    Unfinished,
    #[error(transparent)]
    Pem(#[from] pem::BadPem),
    #[error(transparent)]
    Secret(#[from] secret::BadSecret),
}

/// The number of a line, and its fault.
type LineError = (usize, BadLine);

pub(super) fn read(path: &Path) -> Result<Vec<AccessKey>, KeyFileError> {
    let unreadable = |source| KeyFileError::Unreadable { path: path.to_owned(), source };
    let keys = parse(&read_text(path).map_err(unreadable)?)
        .map_err(|(line, why)| KeyFileError::Invalid { path: path.to_owned(), line, why })?;
    if keys.is_empty() {
        return Err(KeyFileError::Empty(path.to_owned()));
    }
    if keys.iter().any(AccessKey::can_sign) {
        expect_private(path, &fs::metadata(path).map_err(unreadable)?)?;
    }
    Ok(keys)
}

pub(super) fn parse(text: &str) -> Result<Vec<AccessKey>, LineError> {
    let (mut lines, mut keys) = (text.lines().map(str::trim).zip(1..), Vec::new());
    while let Some((line, number)) = lines.next() {
        let fail = |why| Err((number, why));
        // An editor shows what follows the carriage return as another line.
        if line.contains('\r') {
            return fail(BadLine::CarriageReturn);
        } else if line.is_empty() || line.starts_with('#') {
            continue;
        } else if keys.len() == ACCESS_KEYS_MAX {
            return fail(BadLine::OneTooMany);
        } else if line.len() > KEY_BYTES_MAX {
            return fail(BadLine::TooLong);
        }
        let key = if let Some(label) = label_of("-----BEGIN ", line) {
            let body = read_body(label, number, &mut lines)?;
            pem::parse(label, &body).map_err(BadLine::from)
        } else if has_boundary(line) {
            Err(BadLine::Boundary)
        } else {
            let mut space = KEY_BYTES_MAX;
            let following = lines.clone().map_while(|(line, _)| {
                space = space.checked_sub(line.len() + 1)?;
                Some(line)
            });
            secret::parse(line, following).map_err(BadLine::from)
        };
        keys.push(key.map_err(|why| (number, why))?);
    }
    Ok(keys)
}

/// Returns the label of a line that is exactly one BEGIN or END boundary (RFC 7468, 2).
fn label_of<'a>(opening: &str, line: &'a str) -> Option<&'a str> {
    line.strip_circumfix(opening, "-----").filter(|label| !label.contains('-'))
}

fn has_boundary(line: &str) -> bool {
    line.starts_with("-----") || line.contains("-----BEGIN") || line.contains("-----END")
}

/// Consumes the rest of the PEM block that begins at line `first`, and returns its base64. The PEM
/// parsers of libraries cannot find the blocks here: they skip whatever they do not recognise.
fn read_body<'a>(
    label: &str,
    first: usize,
    lines: impl Iterator<Item = (&'a str, usize)>,
) -> Result<String, LineError> {
    let mut body = String::new();
    for (line, number) in lines {
        if body.len() + line.len() > KEY_BYTES_MAX {
            return Err((first, BadLine::TooLong));
        }
        match label_of("-----END ", line) {
            Some(end) if end == label => return Ok(body),
            Some(_) => break,
            None if label_of("-----BEGIN ", line).is_some() => break,
            None if has_boundary(line) => return Err((number, BadLine::Boundary)),
            None => body.extend(line.split_whitespace()),
        }
    }
    Err((first, BadLine::Unfinished))
}
