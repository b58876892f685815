//! The payload of FUNCTION DUMP and FUNCTION RESTORE, in Redis' format: a marker byte and the code
//! of each library, then the footer of DUMP.

use super::decode::Reader;
use super::encode::put_text;
use super::{with_footer, without_footer};
use bytes::Bytes;
use flotilla_protocol::resp::Reply;

/// Precedes each library.
const LIBRARY_MARK: u8 = 0xF5;
/// The most libraries of a namespace.
pub const LIBRARIES_MAX: usize = 1024;

/// The payload for libraries with this code.
pub fn dump_libraries(codes: &[Bytes]) -> Bytes {
    with_footer(body(codes), super::VERSION_WRITTEN)
}

/// The code of the libraries in a payload. The error is the reply.
pub fn read_libraries(payload: &Bytes) -> Result<Vec<Bytes>, Reply> {
    let wrong = || Reply::error("ERR DUMP payload version or checksum are wrong");
    read_body(without_footer(payload).ok_or_else(wrong)?.0)
}

pub(super) fn body(codes: &[Bytes]) -> Vec<u8> {
    let mut out = Vec::new();
    for code in codes {
        out.push(LIBRARY_MARK);
        put_text(&mut out, code);
    }
    out
}

fn read_body(body: Bytes) -> Result<Vec<Bytes>, Reply> {
    let (mut reader, mut codes) = (Reader::new(body), Vec::new());
    while let Ok(mark) = reader.input.byte() {
        if mark != LIBRARY_MARK {
            return Err(Reply::error("ERR given type is not a function"));
        }
        if codes.len() == LIBRARIES_MAX {
            let line = format!("ERR a namespace may have at most {LIBRARIES_MAX} libraries");
            return Err(Reply::error(line));
        }
        codes.push(reader.text().map_err(|_| Reply::error("ERR Failed loading library payload"))?);
    }
    Ok(codes)
}

/// The fuzz target. It covers the bytes before the footer, whose checksum would reject any change.
#[cfg(feature = "lab")]
pub fn libraries_fuzz_target() -> flotilla_base::fuzz::Target {
    use flotilla_base::codec::DecodeError;
    let plain = body(&[Bytes::from_static(b"#!lua name=a\n"), Bytes::from(vec![b'-'; 100])]);
    let compressed = Bytes::from_static(b"\xF5\xC3\x05\x41\x09\0x\xE0\xFF\0");
    let corpus = vec![plain.into(), compressed];
    flotilla_base::fuzz::Target::of_bytes("payload of FUNCTION RESTORE", corpus, |bytes| {
        let refused = |_| DecodeError { expected: "the code of libraries", offset: 0 };
        let codes = read_body(bytes.clone()).map_err(refused)?;
        assert_eq!(read_body(body(&codes).into()), Ok(codes));
        Ok(bytes.clone())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn libraries_survive_a_dump_and_damage_is_refused(
            codes in prop::collection::vec(any::<Vec<u8>>().prop_map(Bytes::from), 0..4),
            damaged: prop::sample::Index,
        ) {
            let payload = dump_libraries(&codes);
            prop_assert_eq!(read_libraries(&payload), Ok(codes));
            let mut payload = payload.to_vec();
            *damaged.get_mut(&mut payload) ^= 1;
            prop_assert!(read_libraries(&payload.into()).is_err());
        }
    }
}
