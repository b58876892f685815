//! Reads gzip data as `gzip -d` does: any number of members, and then any number of zeros.

use flate2::bufread::GzDecoder;
use std::io::{self, BufRead, Read};

pub(crate) const MAGIC: &[u8] = b"\x1F\x8B";

/// The decoder of the current member; `None` after the last.
pub(crate) struct Gunzip<R>(Option<GzDecoder<R>>);

impl<R: BufRead> Gunzip<R> {
    pub(crate) fn new(input: R) -> Gunzip<R> {
        Gunzip(Some(GzDecoder::new(input)))
    }
}

/// Skips padding, and returns whether another member follows.
fn has_member(input: &mut impl BufRead) -> io::Result<bool> {
    loop {
        let rest = input.fill_buf()?;
        let zeros = rest.iter().take_while(|byte| **byte == 0).count();
        match rest.first().copied() {
            None => return Ok(false),
            Some(0) => input.consume(zeros),
            Some(first) if first == MAGIC[0] => return Ok(true),
            Some(_) => return Err(io::Error::other("other data follows its gzip data")),
        }
    }
}

impl<R: BufRead> Read for Gunzip<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while let Some(member) = &mut self.0 {
            let bytes = member.read(out)?;
            if bytes > 0 || out.is_empty() {
                return Ok(bytes);
            }
            let more = has_member(member.get_mut())?;
            self.0 = self.0.take().filter(|_| more).map(|it| GzDecoder::new(it.into_inner()));
        }
        Ok(0)
    }
}

#[cfg(any(test, feature = "lab"))]
pub(crate) fn packed(data: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::bufread::GzEncoder::new(data, flate2::Compression::fast());
    let mut out = Vec::new();
    encoder.read_to_end(&mut out).expect("reading from memory cannot fail");
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: prop::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn members_are_joined_and_only_zeros_may_follow(
            parts in prop::collection::vec(any::<Vec<u8>>(), 1..4),
            zeros in 0..40_usize,
            garbage in 1..=u8::MAX,
        ) {
            let unpack = |file: &[u8]| {
                let (input, mut out) = (io::BufReader::with_capacity(7, file), Vec::new());
                Gunzip::new(input).read_to_end(&mut out).ok()?;
                Some(out)
            };
            let mut file: Vec<u8> = parts.iter().flat_map(|part| packed(part)).collect();
            prop_assert!(unpack(&file[..file.len() - 1]).is_none());
            file.resize(file.len() + zeros, 0);
            prop_assert_eq!(unpack(&file), Some(parts.concat()));
            file.push(garbage);
            prop_assert!(unpack(&file).is_none());
        }
    }
}
