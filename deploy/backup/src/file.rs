//! The two envelopes of a backup's files.
//!
//! A binary file is `FLBK`, a version, a kind, the length of the body (varint), the body as one
//! Zstandard frame, and a CRC-32C of all that. A JSON file starts with a checksum member and has a
//! member `format`.

use crate::store::FILE_BYTES_MAX;
use bytes::Bytes;
use flotilla_base::checked_json;
use flotilla_base::codec::{DecodeError, Decoder, Encoder, unseal};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::Read;
use std::ops::RangeInclusive;

const MAGIC: &[u8] = b"FLBK";
/// The version of binary files, and the `format` of JSON files.
pub(crate) const VERSION: u8 = 1;
/// Zstandard's fastest regular level.
const COMPRESSION_LEVEL: i32 = 1;

/// What a binary file holds.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Kind {
    Rows = 1,
    Segment = 2,
}

pub(crate) fn pack(kind: Kind, body: &[u8]) -> Bytes {
    let mut out = Encoder::new();
    out.put_raw(MAGIC);
    out.put_raw(&[VERSION, kind as u8]);
    out.put_varint(body.len() as u64);
    out.put_raw(
        &zstd::bulk::compress(body, COMPRESSION_LEVEL).expect("any bytes can be compressed"),
    );
    out.seal(0);
    out.into_bytes()
}

pub(crate) fn unpack(kind: Kind, file: &[u8]) -> Result<Bytes, DecodeError> {
    let mut input = Decoder::new(unseal(file)?);
    let other = input.error("a file of a backup, of this kind");
    if input.raw(MAGIC.len(), "a file of a backup")? != MAGIC {
        return Err(other);
    }
    input.version(VERSION)?;
    if input.u8()? != kind as u8 {
        return Err(other);
    }
    let length = input.count(FILE_BYTES_MAX, 0)?;
    let (invalid, mut body) = (input.error("a compressed body of the stated length"), Vec::new());
    let frame = zstd::stream::read::Decoder::with_buffer(input.rest()).map_err(|_| invalid)?;
    frame.take(length as u64 + 1).read_to_end(&mut body).map_err(|_| invalid)?;
    if body.len() == length { Ok(body.into()) } else { Err(invalid) }
}

/// The SHA-256 of a file, as `sha256sum` prints it.
pub(crate) fn sha256(file: &[u8]) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, file);
    digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A JSON file with a checksum.
pub fn to_json(value: &impl Serialize) -> Bytes {
    let json = serde_json::to_vec_pretty(value).expect("all keys are strings");
    checked_json::add(&json).into()
}

pub(crate) fn from_json<T: DeserializeOwned>(file: &[u8]) -> Result<T, String> {
    from_json_of(VERSION, file)
}

/// Reads a file of [`to_json`] whose member `format` must be `version`.
pub fn from_json_of<T: DeserializeOwned>(version: u8, file: &[u8]) -> Result<T, String> {
    from_json_in(version..=version, file)
}

/// As [`from_json_of`], for a file that has several formats.
pub(crate) fn from_json_in<T: DeserializeOwned>(
    versions: RangeInclusive<u8>,
    file: &[u8],
) -> Result<T, String> {
    #[derive(Deserialize)]
    struct Versioned {
        format: u64,
    }
    if !checked_json::verify(file).map_err(|error| error.to_string())? {
        return Err("it does not start with a checksum".to_owned());
    }
    let Versioned { format } = serde_json::from_slice(file).map_err(|error| error.to_string())?;
    if !u8::try_from(format).is_ok_and(|format| versions.contains(&format)) {
        let version = versions.end();
        return Err(format!("it has format {format}, and this release reads format {version}"));
    }
    serde_json::from_slice(file).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn version_1_is_read_from_these_bytes() {
        let frame = b"\x28\xb5\x2f\xfd\x20\x02\x11\x00\x00hi";
        let mut file = Encoder::from([&b"FLBK\x01\x01\x02"[..], frame].concat());
        file.seal(0);
        assert_eq!(unpack(Kind::Rows, file.as_slice()).unwrap(), "hi");
        assert!(unpack(Kind::Segment, file.as_slice()).is_err());
        assert!(pack(Kind::Rows, b"hi").starts_with(b"FLBK\x01\x01\x02\x28\xb5\x2f\xfd"));
    }

    #[test]
    fn every_truncation_and_every_flipped_bit_is_refused() {
        let json = to_json(&serde_json::json!({ "format": 1, "id": 17 }));
        let is_json = |file: &[u8]| from_json::<serde_json::Value>(file).is_ok();
        let is_rows = |file: &[u8]| unpack(Kind::Rows, file).is_ok();
        type IsRead = fn(&[u8]) -> bool;
        let files: [(Bytes, IsRead); 2] =
            [(json, is_json), (pack(Kind::Rows, b"some rows"), is_rows)];
        for (file, is_read) in files {
            assert!(is_read(&file));
            for bit in 0..file.len() * 8 {
                let mut flipped = file.to_vec();
                flipped[bit / 8] ^= 1 << (bit % 8);
                assert!(!is_read(&flipped) && !is_read(&file[..bit / 8]), "bit {bit}");
            }
        }
        let later = to_json(&serde_json::json!({ "format": 2 }));
        assert!(from_json::<serde_json::Value>(&later).unwrap_err().contains("format 2"));
    }

    proptest! {
        #![proptest_config(crate::testing::seeded())]

        #[test]
        fn any_body_comes_back(body: Vec<u8>) {
            prop_assert_eq!(unpack(Kind::Rows, &pack(Kind::Rows, &body)).unwrap(), body);
        }
    }
}
