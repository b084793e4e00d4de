//! Reads configurations, keys, tokens and certificates, as any editor or shell saves them.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

use tokio_rustls::rustls::pki_types::{CertificateDer, pem::PemObject as _};

/// The largest file with keys, tokens or certificates, in MiB. A system's bundle of certificate
/// authorities has less than one.
pub const FILE_MIB_MAX: u64 = 16;

/// The longest block of a PEM file, in MiB. TLS cannot send a certificate of a tenth of this size.
const PEM_BLOCK_MIB_MAX: usize = 1;

/// Reads a file with keys or a token; see [`read_text_from`].
pub fn read_text(path: &Path) -> io::Result<String> {
    read_text_from(File::open(path)?, FILE_MIB_MAX)
}

/// Reads at most `mib_max` MiB of UTF-8, or of UTF-16 with a byte order mark, which PowerShell's
/// `>` writes. Malformed text is an error, because a secret would become another and weaker secret.
/// Only a comment line may be in another encoding.
pub fn read_text_from(source: impl Read, mib_max: u64) -> io::Result<String> {
    let text = decode(source, mib_max)?;
    // UTF-16 that was appended to a file of UTF-8 is well-formed, but full of zeros.
    if !text.contains('\0') && !text.contains(char::REPLACEMENT_CHARACTER) {
        return Ok(text);
    }
    let is_malformed = |line: &str| {
        line.contains('\0')
            || line.contains(char::REPLACEMENT_CHARACTER) && !line.trim_start().starts_with('#')
    };
    let Some(index) = text.lines().position(is_malformed) else { return Ok(text) };
    let why = format!(
        "line {} is not UTF-8 text; save the file as UTF-8, and replace a binary secret with text",
        index + 1
    );
    Err(io::Error::new(io::ErrorKind::InvalidData, why))
}

/// Reads a PEM file, whose lines may be indented. Any bytes may stand between its blocks (RFC 7468,
/// 2), and the PEM parser rejects malformed text within them.
pub fn read_pem(source: impl Read) -> io::Result<String> {
    let (mut text, mut block) = (String::new(), None);
    for (line, number) in decode(source, FILE_MIB_MAX)?.lines().map(str::trim).zip(1..) {
        if line.starts_with("-----BEGIN ") {
            block = Some((number, text.len()));
        }
        if let Some((first, start)) = block
            && text.len() - start + line.len() > PEM_BLOCK_MIB_MAX << 20
        {
            let why =
                format!("the PEM block at line {first} is larger than {PEM_BLOCK_MIB_MAX} MiB");
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, why));
        }
        if line.starts_with("-----END ") {
            block = None;
        }
        text.extend([line, "\n"]);
    }
    Ok(text)
}

fn decode(source: impl Read, mib_max: u64) -> io::Result<String> {
    // A path may name a device or a pipe that never ends, so the size on disk says nothing.
    let (mut bytes, limit) = (Vec::new(), mib_max << 20);
    if source.take(limit + 1).read_to_end(&mut bytes)? as u64 > limit {
        let why = format!("it is larger than {mib_max} MiB");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, why));
    }
    // Files that were concatenated, such as a certificate chain, have further byte order marks.
    Ok(encoding_rs::UTF_8.decode(&bytes).0.replace('\u{feff}', ""))
}

/// Reads the certificates of a PEM file. There is at least one.
pub fn read_pem_certificates(path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    let text = read_pem(File::open(path)?)?;
    let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    let certificates = read.map_err(|error| {
        io::Error::other(format!("not PEM: {error:.200}", error = error.to_string()))
    })?;
    if certificates.is_empty() {
        return Err(io::Error::other("there is no certificate in it"));
    }
    Ok(certificates)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reading_stops_one_byte_past_the_limit() {
        let read = |bytes| decode(io::repeat(0).take(bytes), 1).map(|text| text.len());
        assert_eq!(read(1 << 20).unwrap(), 1 << 20);
        for bytes in [(1 << 20) + 1, u64::MAX] {
            assert_eq!(read(bytes).unwrap_err().to_string(), "it is larger than 1 MiB");
        }
    }
}
