//! Derives two inputs from each fuzzer input: the raw bytes, and a valid sample that is mutated by
//! interpreting those bytes as a script.
//!
//! Random bytes rarely get past a magic number or a length check, so each target supplies samples
//! of its format. A one-byte script yields an unmodified sample. The corpus thus refers to samples
//! instead of containing them, and stays useful when the format changes.
//!
//! Script layout: sample index, number of edits, then for each edit its kind, offset (two bytes)
//! and value.

/// More edits would leave too little of the sample's structure.
const MAX_EDITS_PER_SAMPLE: u8 = 8;

pub fn raw_and_mutated(samples: &[Vec<u8>], bytes: &[u8]) -> [Vec<u8>; 2] {
    [bytes.to_vec(), mutate_sample(samples, bytes)]
}

/// Accepts any script, and reads missing bytes as zero. Without samples, the result is empty.
pub fn mutate_sample(samples: &[Vec<u8>], script: &[u8]) -> Vec<u8> {
    let mut script = script.iter().copied();
    let sample_index = usize::from(script.next().unwrap_or(0));
    let Some(sample) = samples.get(sample_index % samples.len().max(1)) else { return Vec::new() };
    let mut out = sample.clone();
    for _ in 0..script.next().unwrap_or(0) % (MAX_EDITS_PER_SAMPLE + 1) {
        let mut next = || script.next().unwrap_or(0);
        let (kind, offset, value) = (next(), u16::from_le_bytes([next(), next()]), next());
        apply_edit(&mut out, kind, usize::from(offset), value);
    }
    out
}

fn apply_edit(bytes: &mut Vec<u8>, kind: u8, offset: usize, value: u8) {
    if bytes.is_empty() {
        return bytes.push(value);
    }
    let offset = offset % bytes.len();
    match kind % 8 {
        0 => bytes[offset] = value,
        1 => bytes[offset] ^= 1 << (value % 8),
        // Boundary values for length and count fields.
        2 => bytes[offset] = [0, 1, 0x7f, 0x80, 0xfe, 0xff][usize::from(value) % 6],
        3 => bytes.insert(offset, value),
        4 => drop(bytes.remove(offset)),
        5 => bytes.truncate(offset),
        6 => bytes[offset..].iter_mut().take(4).for_each(|b| *b = 0xff),
        _ => {
            let piece =
                bytes[offset..].iter().copied().take(usize::from(value)).collect::<Vec<_>>();
            bytes.splice(offset..offset, piece);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_script_selects_sample_and_edits_stay_in_bounds() {
        let samples = vec![b"first".to_vec(), b"second".to_vec()];
        assert_eq!(mutate_sample(&samples, &[1]), b"second");
        assert_eq!(mutate_sample(&samples, &[]), b"first");
        assert_eq!(mutate_sample(&[], &[1, 2, 3]), b"");
        for kind in 0..=255 {
            for offset in [0, 1, 255] {
                for value in [0, 1, 255] {
                    let out = mutate_sample(
                        &samples,
                        &[0, 3, kind, offset, offset, value, kind, offset, 0, value],
                    );
                    assert!(out.len() <= 5 + 3 * 255 * 4, "{}", out.len());
                }
            }
        }
    }
}
