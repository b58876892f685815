//! A checksum inside a JSON file. Without one, a flipped bit in a digit is another valid number.
//!
//! The checksum is the first member of the top-level object, `"checksum": "<CRC-32C in hex>"`, and
//! covers every byte after its line. The file stays plain JSON for readers that do not know it.

const OPENING: &[u8] = b"{\n";
const MEMBER: &[u8] = b"{\n  \"checksum\": \"";

/// The checksum does not match the rest of the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("its checksum does not match its contents")]
pub struct Mismatch;

/// Adds a checksum to a pretty-printed JSON object that has at least one member.
///
/// # Panics
/// If `json` is anything else.
pub fn add(json: &[u8]) -> Vec<u8> {
    let members = json.strip_prefix(OPENING).expect("a pretty-printed JSON object with members");
    [MEMBER, format!("{:08x}\",\n", crc32c::crc32c(members)).as_bytes(), members].concat()
}

/// Verifies the checksum of a file, and returns whether it has one.
pub fn verify(file: &[u8]) -> Result<bool, Mismatch> {
    let Some(rest) = file.strip_prefix(MEMBER) else { return Ok(false) };
    let (found, members) = rest.split_at_checked("00000000\",\n".len()).ok_or(Mismatch)?;
    let wanted = format!("{:08x}\",\n", crc32c::crc32c(members));
    if found == wanted.as_bytes() { Ok(true) } else { Err(Mismatch) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_flipped_bit_or_truncation_passes_as_verified() {
        let json = b"{\n  \"epoch\": 17\n}";
        assert_eq!(verify(json), Ok(false));
        let file = add(json);
        assert_eq!(verify(&file), Ok(true));
        for bit in 0..file.len() * 8 {
            let mut flipped = file.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            // A flip in the member's name hides the checksum, but leaves the other members intact.
            let wanted = if bit / 8 < MEMBER.len() { Ok(false) } else { Err(Mismatch) };
            assert_eq!(verify(&flipped), wanted, "bit {bit}");
            assert_ne!(verify(&file[..bit / 8]), Ok(true));
        }
    }
}
