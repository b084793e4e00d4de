//! Reads token and certificate files, as the editors and shells of any system write them.

use std::{fs, io, path::Path};

use tokio_rustls::rustls::pki_types::{CertificateDer, pem::PemObject as _};

/// Reads a token or PEM file; see [`decode_text`].
pub(crate) fn read_text(path: &Path) -> io::Result<String> {
    fs::read(path).map(|bytes| decode_text(&bytes))
}

/// Decodes a token or PEM file. Windows tools write a byte order mark, and PowerShell's `>` writes
/// UTF-16. Marks are removed everywhere, because certificate chains are concatenated files.
pub(crate) fn decode_text(bytes: &[u8]) -> String {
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
pub(crate) fn read_pem_certificates(path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    let text = read_text(path)?.lines().map(str::trim).collect::<Vec<_>>().join("\n");
    let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    let certificates = read.map_err(|error| io::Error::other(format!("not PEM: {error}")))?;
    if certificates.is_empty() {
        return Err(io::Error::other("there is no certificate in it"));
    }
    Ok(certificates)
}
