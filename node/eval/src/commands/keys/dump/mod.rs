//! DUMP and RESTORE: a key's contents as one byte string in Redis' RDB format.
//!
//! A payload consists of a type, a body and a footer: a two-byte version and a CRC64 of all
//! preceding bytes. DUMP writes the simplest encoding of each type (`encode`), which Redis 4.0 and
//! later can read; a stream needs Redis 7.0. RESTORE reads the encodings of Redis and Valkey
//! (`decode`, `expiring`, `stream`), except module values and zipmaps.
//!
//! A payload is untrusted, even if its checksum is valid:
//! * Every length is checked against the remaining input before memory is allocated for it.
//! * The decompressed size is limited (`decode::UNPACKED_BYTES_MAX`), and so is the write size, as
//!   for every command.
//! * Decoding finishes before the first write, so an invalid payload changes nothing.
//! * Redundant fields must agree, and no field or member may occur twice.
//!
//! RESTORE leaves out hash fields that have expired.
//!
//! Between clusters RESTORE is an overwrite, like SET and COPY: a key tombstone and the elements,
//! all with the command's timestamp.

mod decode;
mod encode;
mod expiring;
pub(crate) mod file;
#[cfg(feature = "lab")]
pub(crate) mod fuzz;
mod input;
pub(crate) mod libraries;
mod lzf;
mod packed;
pub(crate) mod parts;
pub(crate) mod rdb;
mod stream;
pub(crate) mod upload;

use super::contents::{self, Contents};
use super::load_upload::{self, Upload};
use crate::commands::shared::args::{CommandResult, Stop, integer, is};
use crate::commands::shared::collection::Budget;
use crate::limits::{VALUE_BYTES_MAX, WRITE_BYTES_MAX};
use crate::txn::Txn;
use bytes::Bytes;
use crc::{CRC_64_REDIS, Crc, Table};
use flotilla_protocol::resp::Reply;
use flotilla_topology::stamp::Hlc;

/// The largest payload that DUMP produces: RESTORE must take it as one argument.
pub const PAYLOAD_BYTES_MAX: usize = VALUE_BYTES_MAX;

/// The oldest RDB version that has the encodings DUMP uses, so that Redis 4.0 can read them.
const VERSION_WRITTEN: u16 = 8;
/// The version of a stream's payload. Older ones lack the stream's counters.
const VERSION_OF_STREAMS: u16 = 10;
/// The newest version that is read. Redis 8.8 writes 14 and Valkey 9 writes 80. A later version
/// adds forms and does not change existing ones, so the form decides whether a payload is read.
const VERSION_READ_MAX: u16 = 89;

const VERSION_BYTES: usize = size_of::<u16>();
const CHECKSUM_BYTES: usize = size_of::<u64>();

static CHECKSUM: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// Adds the footer.
fn with_footer(mut body: Vec<u8>, version: u16) -> Bytes {
    body.extend_from_slice(&version.to_le_bytes());
    let checksum = CHECKSUM.checksum(&body);
    body.extend_from_slice(&checksum.to_le_bytes());
    body.into()
}

/// The body and the version, if the footer is valid.
fn without_footer(payload: &Bytes) -> Option<(Bytes, u16)> {
    let (checked, checksum) = payload.split_last_chunk::<CHECKSUM_BYTES>()?;
    let (body, version) = checked.split_last_chunk::<VERSION_BYTES>()?;
    let known = u16::from_le_bytes(*version) <= VERSION_READ_MAX;
    let right = known && CHECKSUM.checksum(checked) == u64::from_le_bytes(*checksum);
    right.then(|| (payload.slice(..body.len()), u16::from_le_bytes(*version)))
}

fn payload_of(contents: &Contents) -> Bytes {
    let version = match contents {
        Contents::ExpiringHash(_) => expiring::VERSION_WRITTEN,
        Contents::Stream(_) => VERSION_OF_STREAMS,
        _ => VERSION_WRITTEN,
    };
    with_footer(encode::body(contents), version)
}

pub(crate) fn dump(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let key = txn.load(&args[1])?;
    if key.ty.is_none() {
        return Ok(Reply::Null);
    }
    let payload = payload_of(&contents::read(txn, &key, &key.name, "dump")?);
    if payload.len() > PAYLOAD_BYTES_MAX {
        return Err(Stop::error(format!(
            "ERR 'dump' of this key would take more than {PAYLOAD_BYTES_MAX} bytes: copy it in parts"
        )));
    }
    Ok(Reply::Bulk(payload))
}

#[derive(Debug, Default)]
struct Options {
    replace: bool,
    /// Whether the time is Unix time.
    absolute: bool,
    /// The token of STAGE or COMMIT: see `load_upload`.
    token: Option<Bytes>,
    commits: bool,
    /// The timestamp and the count of UNCHANGED.
    unchanged: Option<(Hlc, u64)>,
}

/// IDLETIME and FREQ are validated and then ignored, since nothing is evicted.
fn options(args: &[Bytes]) -> Result<Options, Stop> {
    let error = |line: &str| Err(Stop::error(line.to_owned()));
    let (mut found, mut idle, mut frequency) = (Options::default(), false, false);
    let mut rest = args.iter();
    while let Some(option) = rest.next() {
        if is(option, "REPLACE") {
            found.replace = true;
        } else if is(option, "ABSTTL") {
            found.absolute = true;
        } else if is(option, "IDLETIME") && !frequency {
            if integer(rest.next().ok_or_else(Stop::syntax)?)? < 0 {
                return error("ERR Invalid IDLETIME value, must be >= 0");
            }
            idle = true;
        } else if is(option, "FREQ") && !idle {
            if !(0..=255).contains(&integer(rest.next().ok_or_else(Stop::syntax)?)?) {
                return error("ERR Invalid FREQ value, must be >= 0 and <= 255");
            }
            frequency = true;
        } else if (is(option, "STAGE") || is(option, "COMMIT")) && found.token.is_none() {
            found.token = Some(rest.next().ok_or_else(Stop::syntax)?.clone());
            found.commits = is(option, "COMMIT");
        } else if is(option, "UNCHANGED") && found.commits {
            let mut number = || {
                let word = rest.next().and_then(|word| std::str::from_utf8(word).ok());
                word.and_then(|word| word.parse::<u64>().ok()).ok_or_else(Stop::syntax)
            };
            found.unchanged = Some((Hlc(number()?), number()?));
        } else {
            return Err(Stop::syntax());
        }
    }
    Ok(found)
}

pub(crate) fn restore(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let error = |line: &str| Stop::error(line.to_owned());
    let options = options(&args[4..])?;
    if (options.token.is_some() && !load_upload::is_possible(txn))
        || (options.unchanged.is_some() && !txn.is_synced())
    {
        // As earlier releases answer, so that a tool needs only one test.
        return Err(Stop::syntax());
    }
    let target = txn.load(&args[1])?;
    if let Some(seen) = options.unchanged
        && !load_upload::is_unchanged(txn, &target, seen)?
    {
        return Ok(Reply::Null);
    }
    if options.token.is_some() {
        txn.found_partial.set(false); // it replaces such a key, as DEL may
    }
    if target.ty.is_some() && !options.replace {
        return Err(error("BUSYKEY Target key name already exists."));
    }
    let ttl = u64::try_from(integer(&args[2])?);
    let ttl = ttl.map_err(|_| error("ERR Invalid TTL value, must be >= 0"))?;
    let body = without_footer(&args[3]);
    let (body, version) =
        body.ok_or_else(|| error("ERR DUMP payload version or checksum are wrong"))?;
    let contents = expiring::contents(body, version, Budget::write(&target))?;
    if let Contents::Stream(image) = &contents {
        image.check_restorable(txn)?;
    }
    let now = txn.context.now_ms;
    let base = if options.absolute { 0 } else { now };
    let end = (ttl > 0).then(|| ttl.checked_add(base).filter(|end| i64::try_from(*end).is_ok()));
    let end = end.map(|end| end.ok_or_else(|| Stop::invalid_expire("restore"))).transpose()?;
    if let Some(token) = &options.token {
        let upload = Upload::of(txn, &target, token, contents)?;
        return match options.commits {
            true => upload.commit(txn, target, end),
            false => Ok(upload.stage(txn, &target)),
        };
    }
    match end {
        Some(end) if end <= now => {
            if target.ty.is_some() {
                txn.delete(target);
            }
        }
        end => contents::write_over(txn, target, contents, end)?,
    }
    Ok(Reply::Ok)
}

/// The error for a payload that exceeds the write limit.
fn too_large() -> Stop {
    Stop::error(format!(
        "ERR this payload would write more than {WRITE_BYTES_MAX} bytes, or a value of more than \
         {VALUE_BYTES_MAX} bytes: make the key smaller before dumping it"
    ))
}
