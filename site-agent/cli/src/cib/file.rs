//! Reads CIB files. They may be compressed, as Pacemaker's scheduler inputs are (`pe-input-7.bz2`).

use std::io::{self, Read};
use std::path::Path;

use bzip2::read::MultiBzDecoder;
use flate2::read::MultiGzDecoder;
use tierce_cib::xml::limits::MAX_BYTES;

/// What a packed file begins with, how it is called, and how to unpack what we do not.
const BZIP2: &[u8] = b"BZh";
const GZIP: &[u8] = &[0x1f, 0x8b];
const OTHERS: [(&[u8], &str); 3] = [
    (&[0xfd, b'7', b'z', b'X', b'Z'], "it is packed with xz: unpack it first (unxz)"),
    (&[0x28, 0xb5, 0x2f, 0xfd], "it is packed with zstd: unpack it first (unzstd)"),
    (b"PK\x03\x04", "it is a zip archive: take the CIB out first (unzip)"),
];
/// Where an archive of tar says that it is one.
const TAR: std::ops::Range<usize> = 257..262;

/// Whether a file is packed: writing text over it would leave its name wrong.
pub(crate) fn is_packed(path: &Path) -> bool {
    let mut head = [0; 3];
    let read = std::fs::File::open(path).and_then(|mut file| file.read_exact(&mut head));
    read.is_ok() && (head.starts_with(BZIP2) || head.starts_with(GZIP))
}

/// The text of a file, unpacked if need be; `-` is standard input.
pub(crate) fn read(path: &Path) -> io::Result<String> {
    let bytes = if path == Path::new("-") {
        whole(io::stdin().lock(), MAX_BYTES)?
    } else {
        whole(std::fs::File::open(path)?, MAX_BYTES)?
    };
    text(bytes, MAX_BYTES)
}

fn text(mut bytes: Vec<u8>, most: usize) -> io::Result<String> {
    if bytes.starts_with(BZIP2) {
        bytes = whole(MultiBzDecoder::new(&bytes[..]), most).map_err(damaged)?;
    } else if bytes.starts_with(GZIP) {
        bytes = whole(MultiGzDecoder::new(&bytes[..]), most).map_err(damaged)?;
    }
    let other = OTHERS.into_iter().find(|(head, _)| bytes.starts_with(head)).map(|(_, why)| why);
    let tar = (bytes.get(TAR) == Some(b"ustar"))
        .then_some("it is an archive: take the CIB out first (tar xf), a pe-input file or cib.xml");
    if let Some(why) = other.or(tar) {
        return Err(io::Error::other(why));
    }
    if let Some(encoding) = other_encoding(&bytes) {
        return Err(io::Error::other(format!(
            "it is no text in UTF-8: convert it (iconv -f {encoding} -t UTF-8 FILE > NEW), and \
             write encoding=\"UTF-8\" in its first line if that names another"
        )));
    }
    String::from_utf8(bytes).map_err(io::Error::other)
}

/// The encoding that a text probably has if it is not in UTF-8, as iconv calls it.
fn other_encoding(bytes: &[u8]) -> Option<&'static str> {
    // Whoever writes two bytes for each letter begins with a mark, or has a zero in `<`.
    if bytes.starts_with(&[0xff, 0xfe]) || bytes.starts_with(&[0xfe, 0xff]) {
        return Some("UTF-16");
    }
    match bytes {
        [b'<', 0, ..] => Some("UTF-16LE"),
        [0, b'<', ..] => Some("UTF-16BE"),
        _ => std::str::from_utf8(bytes).is_err().then_some("ISO-8859-1"),
    }
}

/// All of it, or an error if it is more than a CIB may be: what is packed can be endless.
fn whole(from: impl Read, most: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    from.take(most as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > most {
        return Err(io::Error::other(format!("it has more than the {most} bytes that are read")));
    }
    Ok(bytes)
}

fn damaged(e: io::Error) -> io::Error {
    match e.kind() {
        io::ErrorKind::Other => e,
        io::ErrorKind::UnexpectedEof => io::Error::other("it was cut off: copy it again"),
        _ => io::Error::other(format!("it can not be unpacked: {e}")),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    fn packed(text: &[u8]) -> [Vec<u8>; 2] {
        let mut bz = bzip2::write::BzEncoder::new(Vec::new(), bzip2::Compression::best());
        let mut gz = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
        bz.write_all(text).unwrap();
        gz.write_all(text).unwrap();
        [bz.finish().unwrap(), gz.finish().unwrap()]
    }

    fn text(bytes: Vec<u8>) -> io::Result<String> {
        super::text(bytes, 1 << 16)
    }

    #[test]
    fn packed_or_not_it_is_the_same_text_and_a_part_of_it_is_none() {
        assert_eq!(text(b"<cib/>".to_vec()).unwrap(), "<cib/>");
        for packed in packed(b"<cib/>") {
            assert_eq!(text(packed.clone()).unwrap(), "<cib/>");
            // Written in parts, as programs do that pack on many cores.
            assert_eq!(text([packed.clone(), packed.clone()].concat()).unwrap(), "<cib/><cib/>");
            let part = packed[..packed.len() / 2].to_vec();
            assert!(text(part).unwrap_err().to_string().contains("cut off"));
            let mut changed = packed;
            let last = changed.len() - 9;
            changed[last] ^= 1;
            assert!(text(changed).is_err());
        }
    }

    #[test]
    fn a_small_file_that_unpacks_without_end_is_refused() {
        for bomb in packed(&vec![b' '; 1 << 20]) {
            assert!(bomb.len() < 1 << 12);
            assert!(text(bomb).unwrap_err().to_string().contains("more than"));
        }
    }

    #[test]
    fn what_else_people_send_is_told_by_what_it_is() {
        let mut tar = vec![b'x'; 512];
        tar[TAR].copy_from_slice(b"ustar");
        for (bytes, word) in [
            (tar.clone(), "tar xf"),
            (packed(&tar)[0].clone(), "tar xf"),
            (vec![0xfd, b'7', b'z', b'X', b'Z', 0], "unxz"),
            (vec![0xff, 0xfe, b'<', 0], "iconv -f UTF-16 -t UTF-8"),
            (vec![0, b'<', 0, b'c'], "iconv -f UTF-16BE -t UTF-8"),
            (b"<!-- Z\xfcrich -->".to_vec(), "iconv -f ISO-8859-1 -t UTF-8"),
        ] {
            let error = text(bytes).unwrap_err().to_string();
            assert!(error.contains(word), "{error}");
        }
    }
}
