//! Reads token and certificate files, as the editors and shells of any system write them.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

use tokio_rustls::rustls::pki_types::{CertificateDer, pem::PemObject as _};

/// The largest file with keys, tokens or certificates, in MiB. A system's bundle of certificate
/// authorities has less than one.
const FILE_MIB_MAX: u64 = 16;

/// Reads all of `source`, unless it has more than `mib_max` MiB. A path may name a device or a pipe
/// that never ends, so the size on disk says nothing.
pub fn read_at_most(source: impl Read, mib_max: u64) -> io::Result<Vec<u8>> {
    let (mut bytes, limit) = (Vec::new(), mib_max << 20);
    if source.take(limit + 1).read_to_end(&mut bytes)? as u64 > limit {
        let why = format!("it is larger than {mib_max} MiB");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, why));
    }
    Ok(bytes)
}

/// Reads an open file with keys, tokens or certificates.
pub fn read_file(file: File) -> io::Result<Vec<u8>> {
    read_at_most(file, FILE_MIB_MAX)
}

/// Reads a token or PEM file; see [`decode_text`].
pub fn read_text(path: &Path) -> io::Result<String> {
    read_file(File::open(path)?).map(|bytes| decode_text(&bytes))
}

/// Decodes a token or PEM file. Windows tools write a byte order mark, and PowerShell's `>` writes
/// UTF-16. Marks are removed everywhere, because certificate chains are concatenated files.
pub fn decode_text(bytes: &[u8]) -> String {
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = bytes.as_chunks().0.iter().copied().map(unit).collect();
        String::from_utf16_lossy(&units)
    };
    let text = match bytes {
        [0xff, 0xfe, ..] => utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] => utf16(u16::from_be_bytes),
        _ => String::from_utf8_lossy(bytes).into_owned(),
    };
    text.replace('\u{feff}', "")
}

/// Reads the certificates of a PEM file, whose lines may be indented. There is at least one.
pub fn read_pem_certificates(path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    let text = read_text(path)?.lines().map(str::trim).collect::<Vec<_>>().join("\n");
    let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    let certificates = read.map_err(|error| io::Error::other(format!("not PEM: {error}")))?;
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
        let read = |bytes| read_at_most(io::repeat(0).take(bytes), 1).map(|bytes| bytes.len());
        assert_eq!(read(1 << 20).unwrap(), 1 << 20);
        for bytes in [(1 << 20) + 1, u64::MAX] {
            assert_eq!(read(bytes).unwrap_err().to_string(), "it is larger than 1 MiB");
        }
    }
}
