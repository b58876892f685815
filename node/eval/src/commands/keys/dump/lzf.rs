//! LZF decompression, for strings that Redis has compressed. DUMP never compresses.
//!
//! The input is a sequence of runs. A control byte n below 32 is followed by n + 1 literal bytes.
//! Any other control byte is a back-reference: its upper three bits give the length, and its lower
//! five bits with one more byte give the distance. If the upper bits are 7, an extra byte in
//! between is added to the length.

/// The best compression ratio: three bytes can encode a run of 264.
const RATIO_MAX: usize = 88;
const AS_THEY_ARE_MAX: u8 = 32;
const MANY_MARK: usize = 7;

/// Decompresses `packed`; `None` unless that gives exactly `len` bytes. Never allocates more than
/// the input can expand to.
pub(super) fn unpacked(packed: &[u8], len: usize) -> Option<Vec<u8>> {
    if len > packed.len().saturating_mul(RATIO_MAX) {
        return None;
    }
    let mut out = Vec::with_capacity(len);
    let mut rest = packed;
    while let Some((&first, tail)) = rest.split_first() {
        rest = tail;
        if first < AS_THEY_ARE_MAX {
            let (run, tail) = rest.split_at_checked(usize::from(first) + 1)?;
            if run.len() > len - out.len() {
                return None;
            }
            out.extend_from_slice(run);
            rest = tail;
            continue;
        }
        let mut many = usize::from(first >> 5);
        if many == MANY_MARK {
            let (&more, tail) = rest.split_first()?;
            many += usize::from(more);
            rest = tail;
        }
        many += 2;
        let (&low, tail) = rest.split_first()?;
        rest = tail;
        let back = (usize::from(first & 0x1F) << 8 | usize::from(low)) + 1;
        let from = out.len().checked_sub(back)?;
        if many > len - out.len() {
            return None;
        }
        // Copied byte by byte, because a back-reference may overlap its own output.
        for at in from..from + many {
            out.push(out[at]);
        }
    }
    (out.len() == len).then_some(out)
}

#[cfg(test)]
mod tests {
    use super::unpacked;

    #[test]
    fn runs_are_unpacked() {
        assert_eq!(unpacked(&[2, b'a', b'b', b'c'], 3).unwrap(), b"abc");
        assert_eq!(unpacked(&[0, b'a', 0x20, 0], 4).unwrap(), b"aaaa");
        assert_eq!(unpacked(&[1, b'a', b'b', 0xE0, 1, 1], 12).unwrap(), b"abababababab");
        assert_eq!(unpacked(&[0, b'x', 0xE0, 255, 0], 265).unwrap(), [b'x'; 265]);
        assert_eq!(unpacked(&[], 0).unwrap(), b"");
    }

    #[test]
    fn invalid_input_is_refused() {
        let wrong: &[(&[u8], usize)] = &[
            (&[2, b'a', b'b', b'c'], 4),
            (&[2, b'a', b'b', b'c'], 2),
            (&[2, b'a', b'b'], 3),
            (&[0x20, 0], 3),
            (&[0, b'a', 0x20, 1], 4),
            (&[0, b'a', 0x20], 4),
            (&[0, b'a', 0xE0], 4),
            (&[0, b'a', 0x20, 0], 3),
            (&[0, b'a'], usize::MAX),
            (&[], 1),
        ];
        for (packed, len) in wrong {
            assert_eq!(unpacked(packed, *len), None, "{packed:?} {len}");
        }
    }
}
