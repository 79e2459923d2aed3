//! Reads CIB files. They may be compressed, as Pacemaker's scheduler inputs are (`pe-input-7.bz2`).

use std::io::{self, Read};
use std::path::Path;

use bzip2::read::MultiBzDecoder;
use flate2::read::MultiGzDecoder;
use tierce_cib::xml::limits::MAX_DOCUMENT_BYTES;

const BZIP2_MAGIC: &[u8] = b"BZh";
const GZIP_MAGIC: &[u8] = &[0x1f, 0x8b];
/// Pairs the magic bytes of each format with its error message.
const UNSUPPORTED_FORMATS: [(&[u8], &str); 3] = [
    (&[0xfd, b'7', b'z', b'X', b'Z'], "it is compressed with xz: decompress it first (unxz)"),
    (&[0x28, 0xb5, 0x2f, 0xfd], "it is compressed with zstd: decompress it first (unzstd)"),
    (b"PK\x03\x04", "it is a zip archive: extract the CIB first (unzip)"),
];
/// The offset of `ustar` in a tar header.
const TAR_MAGIC_RANGE: std::ops::Range<usize> = 257..262;

/// True if the file starts with the magic bytes of bzip2 or gzip. False if it cannot be read.
pub(crate) fn is_compressed(path: &Path) -> bool {
    let mut head = [0; 3];
    let read = std::fs::File::open(path).and_then(|mut file| file.read_exact(&mut head));
    read.is_ok() && (head.starts_with(BZIP2_MAGIC) || head.starts_with(GZIP_MAGIC))
}

/// Decompresses bzip2 and gzip transparently. The path `-` means standard input.
pub(crate) fn read_text(path: &Path) -> io::Result<String> {
    let bytes = if path == Path::new("-") {
        read_bounded(io::stdin().lock(), MAX_DOCUMENT_BYTES)?
    } else {
        read_bounded(std::fs::File::open(path)?, MAX_DOCUMENT_BYTES)?
    };
    decode_text(bytes, MAX_DOCUMENT_BYTES)
}

fn decode_text(mut bytes: Vec<u8>, max_bytes: usize) -> io::Result<String> {
    if bytes.starts_with(BZIP2_MAGIC) {
        bytes = read_bounded(MultiBzDecoder::new(&bytes[..]), max_bytes)
            .map_err(explain_decompression_error)?;
    } else if bytes.starts_with(GZIP_MAGIC) {
        bytes = read_bounded(MultiGzDecoder::new(&bytes[..]), max_bytes)
            .map_err(explain_decompression_error)?;
    }
    let unsupported = UNSUPPORTED_FORMATS
        .into_iter()
        .find(|(head, _)| bytes.starts_with(head))
        .map(|(_, message)| message);
    let tar = (bytes.get(TAR_MAGIC_RANGE) == Some(b"ustar"))
        .then_some("it is an archive: extract the CIB first (tar xf), a pe-input file or cib.xml");
    if let Some(message) = unsupported.or(tar) {
        return Err(io::Error::other(message));
    }
    if let Some(encoding) = guess_non_utf8_encoding(&bytes) {
        return Err(io::Error::other(format!(
            "it is not UTF-8 text: convert it (iconv -f {encoding} -t UTF-8 FILE > NEW), and \
             write encoding=\"UTF-8\" in its first line if that names another"
        )));
    }
    String::from_utf8(bytes).map_err(io::Error::other)
}

/// Returns the encoding's name for iconv, or `None` for valid UTF-8.
fn guess_non_utf8_encoding(bytes: &[u8]) -> Option<&'static str> {
    // UTF-16 starts with a byte order mark, or has a zero byte in the leading `<`.
    if bytes.starts_with(&[0xff, 0xfe]) || bytes.starts_with(&[0xfe, 0xff]) {
        return Some("UTF-16");
    }
    match bytes {
        [b'<', 0, ..] => Some("UTF-16LE"),
        [0, b'<', ..] => Some("UTF-16BE"),
        _ => std::str::from_utf8(bytes).is_err().then_some("ISO-8859-1"),
    }
}

/// Fails beyond `max_bytes`, which guards against decompression bombs.
fn read_bounded(reader: impl Read, max_bytes: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    reader.take(max_bytes as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > max_bytes {
        return Err(io::Error::other(format!("it has more than the maximum of {max_bytes} bytes")));
    }
    Ok(bytes)
}

fn explain_decompression_error(e: io::Error) -> io::Error {
    match e.kind() {
        io::ErrorKind::Other => e,
        io::ErrorKind::UnexpectedEof => io::Error::other("it is truncated: copy it again"),
        _ => io::Error::other(format!("it cannot be decompressed: {e}")),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    fn compress_bzip2_and_gzip(text: &[u8]) -> [Vec<u8>; 2] {
        let mut bz = bzip2::write::BzEncoder::new(Vec::new(), bzip2::Compression::best());
        let mut gz = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
        bz.write_all(text).unwrap();
        gz.write_all(text).unwrap();
        [bz.finish().unwrap(), gz.finish().unwrap()]
    }

    fn decode(bytes: Vec<u8>) -> io::Result<String> {
        super::decode_text(bytes, 1 << 16)
    }

    #[test]
    fn compressed_input_decodes_unless_truncated_or_corrupt() {
        assert_eq!(decode(b"<cib/>".to_vec()).unwrap(), "<cib/>");
        for compressed in compress_bzip2_and_gzip(b"<cib/>") {
            assert_eq!(decode(compressed.clone()).unwrap(), "<cib/>");
            // Parallel compressors write concatenated streams.
            assert_eq!(
                decode([compressed.clone(), compressed.clone()].concat()).unwrap(),
                "<cib/><cib/>"
            );
            let truncated = compressed[..compressed.len() / 2].to_vec();
            assert!(decode(truncated).unwrap_err().to_string().contains("truncated"));
            let mut changed = compressed;
            let last = changed.len() - 9;
            changed[last] ^= 1;
            assert!(decode(changed).is_err());
        }
    }

    #[test]
    fn decompression_bomb_is_rejected() {
        for bomb in compress_bzip2_and_gzip(&vec![b' '; 1 << 20]) {
            assert!(bomb.len() < 1 << 12);
            assert!(decode(bomb).unwrap_err().to_string().contains("more than"));
        }
    }

    #[test]
    fn unsupported_format_error_names_conversion_command() {
        let mut tar = vec![b'x'; 512];
        tar[TAR_MAGIC_RANGE].copy_from_slice(b"ustar");
        for (bytes, expected) in [
            (tar.clone(), "tar xf"),
            (compress_bzip2_and_gzip(&tar)[0].clone(), "tar xf"),
            (vec![0xfd, b'7', b'z', b'X', b'Z', 0], "unxz"),
            (vec![0xff, 0xfe, b'<', 0], "iconv -f UTF-16 -t UTF-8"),
            (vec![0, b'<', 0, b'c'], "iconv -f UTF-16BE -t UTF-8"),
            (b"<!-- Z\xfcrich -->".to_vec(), "iconv -f ISO-8859-1 -t UTF-8"),
        ] {
            let error = decode(bytes).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
