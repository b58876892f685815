//! Fuzz targets for the readers of configuration text.

use super::text;
use crate::codec::DecodeError;
use crate::fuzz::Target;
use bytes::Bytes;
use flotilla_topology::duration::Ms;
use flotilla_topology::units::parse_size;

const REFUSED: DecodeError = DecodeError { expected: "a configuration value", offset: 0 };

fn read<T>(bytes: &Bytes, parse: impl Fn(&str) -> Option<T>) -> Result<T, DecodeError> {
    text::decode(bytes).ok().and_then(|text| parse(&text)).ok_or(REFUSED)
}

/// The fuzz targets for sizes and durations.
pub fn targets() -> Vec<Target> {
    let corpus = |all: &[&'static str]| all.iter().map(|text| Bytes::from(*text)).collect();
    let size = |bytes: &Bytes| {
        let size = read(bytes, |text| parse_size(text).ok())?;
        // The samples have units, so that mutations reach them.
        Ok(if size % 1024 == 0 { format!("{} KiB", size >> 10) } else { format!("{size}b") }.into())
    };
    let duration = |bytes: &Bytes| {
        let ms = read(bytes, |text| text.parse::<Ms>().ok())?;
        Ok(format!("{}ms", ms.ms()).into())
    };
    vec![
        Target::of_bytes("size", corpus(&["4096 KiB", "1500b"]), size),
        Target::of_bytes("duration", corpus(&["1.5ms", "60000ms"]), duration),
    ]
}
