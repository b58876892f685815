//! Mutation fuzzing of decoders: every decoder of bytes written by another process is fed randomly
//! mutated valid encodings.
//!
//! A [`Target`] is one format: a corpus of valid encodings, a decoder and an encoder. For every
//! input:
//! * Decoding and re-encoding never panic.
//! * A decoded value round-trips: encoding and decoding it again gives the same value.
//! * Decoding takes less than [`READ_MAX`].
//! * The re-encoded value is no larger than [`written_max`] of the input length. Preallocation in a
//!   decoder is bounded by `Decoder::count`.
//!
//! An input depends only on the seed and the iteration number, so a [`Finding`] is reproduced by
//! running that one iteration or by passing its bytes to [`Fuzzer::replay`]. Checksummed formats
//! usually get a valid checksum, since a mismatch would keep the input from reaching the decoder.

pub mod golden;
mod mutate;
mod quiet;
pub mod sample;

use crate::codec::{DecodeError, Encoder, SEAL_BYTES};
use bytes::Bytes;
use mutate::{Rng, mutated};
use std::fmt;
use std::ops::Range;
use std::time::{Duration, Instant};

/// Longest time that reading one input may take.
pub const READ_MAX: Duration = Duration::from_millis(100);
/// How often a slow input is decoded again before it counts as slow, since the thread may have been
/// preempted.
const SLOW_AGAIN: usize = 3;
/// One in this many inputs of a checksummed format gets no valid checksum.
const UNSEALED_ONE_IN: usize = 32;

/// The limit on the re-encoded size of an input. It allows for expanding delta-encoded timestamps
/// and adding a checksum.
pub fn written_max(bytes: usize) -> usize {
    64 * bytes + (1 << 20)
}

/// The result of decoding an input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Read {
    /// The decoder rejected the input.
    Refused,
    /// The input decoded. `respelled` is set if re-encoding gives different bytes.
    Value { respelled: bool },
}

type Probe = dyn Fn(&Bytes) -> Result<(Read, Duration), String> + Send + Sync;

/// One format that is read from outside the process.
pub struct Target {
    name: &'static str,
    sealed: bool,
    /// Valid encodings, without their checksums.
    corpus: Vec<Bytes>,
    /// The encoding of a sample value that does not round-trip, if there is one.
    lost: Option<Bytes>,
    probe: Box<Probe>,
}

impl Target {
    /// A target whose sample `values` should cover the whole format.
    pub fn new<T: PartialEq + 'static>(
        name: &'static str,
        values: Vec<T>,
        decode: impl Fn(&Bytes) -> Result<T, DecodeError> + Send + Sync + 'static,
        encode: impl Fn(&T) -> Bytes + Send + Sync + 'static,
    ) -> Target {
        let corpus: Vec<Bytes> = values.iter().map(&encode).collect();
        let mut pairs = corpus.iter().zip(&values);
        let lost = pairs.find(|(bytes, value)| decode(bytes).ok().as_ref() != Some(*value));
        let lost = lost.map(|(bytes, _)| bytes.clone());
        let probe = move |input: &Bytes| probe(input, &decode, &encode);
        Target { name, sealed: false, corpus, lost, probe: Box::new(probe) }
    }

    /// A target for values that cannot be compared: `read` decodes and re-encodes, and the
    /// resulting bytes are compared.
    pub fn of_bytes(
        name: &'static str,
        corpus: Vec<Bytes>,
        read: impl Fn(&Bytes) -> Result<Bytes, DecodeError> + Send + Sync + 'static,
    ) -> Target {
        Target::new(name, corpus, read, Bytes::clone)
    }

    /// Declares that the encodings end with a checksum.
    pub fn sealed(mut self) -> Target {
        self.sealed = true;
        for entry in &mut self.corpus {
            entry.truncate(entry.len().saturating_sub(SEAL_BYTES));
        }
        self
    }

    fn seal(&self, body: Vec<u8>) -> Bytes {
        let mut out = Encoder::from(body);
        if self.sealed {
            out.seal(0);
        }
        out.into_bytes()
    }
}

fn probe<T: PartialEq>(
    input: &Bytes,
    decode: &impl Fn(&Bytes) -> Result<T, DecodeError>,
    encode: &impl Fn(&T) -> Bytes,
) -> Result<(Read, Duration), String> {
    let timed = || {
        let began = Instant::now();
        (decode(input), began.elapsed())
    };
    let (read, mut took) = timed();
    for _ in 0..SLOW_AGAIN {
        if took < READ_MAX {
            break;
        }
        took = took.min(timed().1);
    }
    if took >= READ_MAX {
        return Err(format!("decoding took {took:.0?}"));
    }
    let Ok(value) = read else { return Ok((Read::Refused, took)) };
    let written = encode(&value);
    if written.len() > written_max(input.len()) {
        return Err(format!("{} bytes were re-encoded as {}", input.len(), written.len()));
    }
    match decode(&written) {
        Err(error) => Err(format!("the decoded value is rejected after re-encoding: {error}")),
        Ok(again) if again != value => {
            Err("the decoded value changes after re-encoding".to_owned())
        }
        Ok(_) => Ok((Read::Value { respelled: written != *input }, took)),
    }
}

/// An input that exposes a bug in a decoder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// Name of the format.
    pub target: &'static str,
    /// The seed and iteration that produced the input; `None` for a corpus entry or a replay.
    pub at: Option<(u64, u64)>,
    /// What went wrong.
    pub fault: String,
    /// The input.
    pub input: Bytes,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}; ", self.target, self.fault)?;
        if let Some((seed, iteration)) = self.at {
            write!(f, "seed {seed}, iteration {iteration}, ")?;
        }
        write!(f, "bytes ")?;
        self.input.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// The statistics of one target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tally {
    /// Name of the format.
    pub target: &'static str,
    /// Number of inputs tried.
    pub inputs: u64,
    /// Number of inputs that decoded.
    pub read: u64,
    /// Number of those that re-encode differently: damage that the format does not detect, or a
    /// body that is compressed in another way.
    pub respelled: u64,
    /// The longest decoding time.
    pub slowest: Duration,
}

/// The statistics of a fuzzing run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// One tally per target, in the targets' order.
    pub tallies: Vec<Tally>,
}

impl Report {
    /// How many inputs there were.
    pub fn inputs(&self) -> u64 {
        self.tallies.iter().map(|tally| tally.inputs).sum()
    }

    /// Adds the statistics of another run over the same targets.
    pub fn add(&mut self, other: &Report) {
        if self.tallies.is_empty() {
            self.tallies.clone_from(&other.tallies);
            return;
        }
        for (sum, more) in self.tallies.iter_mut().zip(&other.tallies) {
            sum.inputs += more.inputs;
            sum.read += more.read;
            sum.respelled += more.respelled;
            sum.slowest = sum.slowest.max(more.slowest);
        }
    }
}

/// Runs targets.
pub struct Fuzzer {
    targets: Vec<Target>,
}

impl Fuzzer {
    /// Creates a fuzzer, and checks that every corpus entry round-trips.
    pub fn new(targets: Vec<Target>) -> Result<Fuzzer, Finding> {
        for target in &targets {
            let invalid = |fault, input| Finding { target: target.name, at: None, fault, input };
            if let Some(input) = &target.lost {
                let fault = "a value does not round-trip through its encoding".to_owned();
                return Err(invalid(fault, input.clone()));
            }
            for entry in &target.corpus {
                let input = target.seal(entry.to_vec());
                let read = examine(target, None, &input)?.0;
                if read != (Read::Value { respelled: false }) {
                    let fault = format!("a valid encoding decodes as {read:?}");
                    return Err(invalid(fault, input));
                }
            }
        }
        Ok(Fuzzer { targets })
    }

    /// The names of the targets.
    pub fn names(&self) -> Vec<&'static str> {
        self.targets.iter().map(|target| target.name).collect()
    }

    /// Runs iterations, which are assigned to the targets round-robin.
    pub fn run(&self, seed: u64, iterations: Range<u64>) -> Result<Report, Finding> {
        let empty = |target: &Target| Tally {
            target: target.name,
            inputs: 0,
            read: 0,
            respelled: 0,
            slowest: Duration::ZERO,
        };
        let mut tallies: Vec<Tally> = self.targets.iter().map(empty).collect();
        for iteration in iterations {
            let place = (iteration % self.targets.len().max(1) as u64) as usize;
            let Some(target) = self.targets.get(place) else { break };
            let input = self.input(target, seed, iteration);
            let (read, took) = examine(target, Some((seed, iteration)), &input)?;
            let tally = &mut tallies[place];
            tally.inputs += 1;
            tally.slowest = tally.slowest.max(took);
            if let Read::Value { respelled } = read {
                tally.read += 1;
                tally.respelled += u64::from(respelled);
            }
        }
        Ok(Report { tallies })
    }

    /// Runs one input through the named target; `None` if there is no such target.
    pub fn replay(&self, target: &str, input: Bytes) -> Option<Result<(), Finding>> {
        let target = self.targets.iter().find(|known| known.name == target)?;
        Some(examine(target, None, &input).map(|_| ()))
    }

    fn input(&self, target: &Target, seed: u64, iteration: u64) -> Bytes {
        let mut rng = Rng::new(seed, iteration);
        let base = rng.pick(&target.corpus);
        // Formats have parts in common, so pieces of other targets' encodings are useful too.
        let corpus = match rng.one_in(4) {
            true => &rng.pick(&self.targets).corpus,
            false => &target.corpus,
        };
        let other = rng.pick(corpus);
        let body = mutated(&mut rng, base, other);
        if rng.one_in(UNSEALED_ONE_IN) { Bytes::from(body) } else { target.seal(body) }
    }
}

/// Gives an input to a target, and catches its panic.
fn examine(
    target: &Target,
    at: Option<(u64, u64)>,
    input: &Bytes,
) -> Result<(Read, Duration), Finding> {
    let found = match quiet::caught(|| (target.probe)(input)) {
        Ok(found) => found,
        Err(panic) => Err(format!("panic: {panic}")),
    };
    found.map_err(|fault| Finding { target: target.name, at, fault, input: input.clone() })
}

#[cfg(test)]
mod tests;
