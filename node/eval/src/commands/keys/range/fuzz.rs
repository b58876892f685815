//! The fuzz target for the arguments of FLOTILLA RANGE. A line feed separates them.

use super::RangeOptions;
use bytes::Bytes;
use flotilla_base::codec::DecodeError;
use flotilla_base::fuzz::Target;

const SAMPLES: [&str; 2] = [
    "FLOTILLA\nRANGE\ncpu:",
    "FLOTILLA\nRANGE\n{a}\nAFTER\n{a}5\nFROM\n1\nTO\n9\nCOUNT\n7\nTYPE\nzset\nREV\nWITHVALUES",
];

fn read(bytes: &Bytes) -> Result<RangeOptions, DecodeError> {
    let args: Vec<Bytes> = bytes.split(|byte| *byte == b'\n').map(Bytes::copy_from_slice).collect();
    let invalid = DecodeError { expected: "the arguments of FLOTILLA RANGE", offset: 0 };
    RangeOptions::parse(&args).map_err(|_| invalid)
}

/// The fuzz target for the arguments of FLOTILLA RANGE.
pub fn range_fuzz_target() -> Target {
    let sample = |text: &'static str| read(&text.into()).expect("the samples are valid");
    let write = |options: &RangeOptions| Bytes::from(options.to_args().join(&b'\n'));
    Target::new("range arguments", SAMPLES.map(sample).into(), read, write)
}
