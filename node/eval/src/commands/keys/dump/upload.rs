//! A tool's side of `RESTORE ... STAGE` and `COMMIT`: builds the steps, and decides on resends.
//!
//! A token works once, so any step may be sent again after `-UNKNOWN`. It then takes the first
//! copy's reply, runs in its place, or gets null. After null, no copy can be applied any more.
//!
//! If a resent commit gets null, its first copy may have been applied: `cut-off apply` then reads
//! the key, and an import copies it again. An import also resends a commit after a lost connection.

use super::parts::{PART_BYTES_MAX, RdbParts};
use super::rdb::RdbItem;
use bytes::Bytes;
use flotilla_protocol::resp::Reply;
use flotilla_topology::stamp::Hlc;
use std::time::{Duration, Instant};

const RESEND_PAUSE: Duration = Duration::from_millis(200);
/// How long a step is sent again. A commit gets more time while its replies are `-UNKNOWN`.
const RESENDING_MAX: Duration = Duration::from_secs(40);
/// The slowest installation that a tool waits for, in bytes of rows per second.
const INSTALL_RATE_MIN: usize = 64 << 10;

/// A tool's connection to a node, and its clock.
pub trait UploadTarget {
    /// A failure of the connection.
    type Error;

    /// Sends one command, and returns its reply.
    fn request(&mut self, command: &[Bytes]) -> Result<Reply, Self::Error>;

    /// Sleeps, and returns the time afterwards.
    fn pause(&mut self, length: Duration) -> Instant;
}

/// Why an upload has no commit. It has not changed the key.
#[derive(Debug, PartialEq, Eq)]
pub enum UploadFailure {
    /// The key has to be written by other commands.
    Unsupported,
    /// The earlier parts are gone, or the reply with their token is. The key can start again.
    Lost,
    /// With the node's error.
    Refused(Bytes),
}

/// Stages the items of one collection, which is to replace a key.
pub struct RdbUpload {
    key: Bytes,
    expires_ms: u64,
    parts: RdbParts,
    /// For the next step.
    token: Result<Bytes, UploadFailure>,
    /// The approximate size of the payloads so far, as rows.
    bytes: usize,
}

impl RdbUpload {
    /// Starts a key that expires at this time, or with 0 never.
    pub fn new(key: &Bytes, expires_ms: u64) -> RdbUpload {
        let (parts, token) = (RdbParts::new(key), Ok(Bytes::new()));
        RdbUpload { key: key.clone(), expires_ms, parts, token, bytes: 0 }
    }

    /// Adds the next item, after staging the earlier ones if they fill a payload. After a failure,
    /// which [`RdbUpload::finish`] returns, it does nothing.
    pub fn add<T: UploadTarget>(&mut self, item: RdbItem, target: &mut T) -> Result<(), T::Error> {
        if self.parts.is_full_for(&item)
            && let Some(command) = self.step("STAGE")
        {
            let first = target.request(&command)?;
            self.token = match resend(target, &command, first, Duration::ZERO)? {
                Some(Reply::Bulk(next)) => Ok(next),
                Some(Reply::Error(line)) if !RdbParts::is_unsupported(&line) => {
                    Err(UploadFailure::Refused(line))
                }
                None | Some(Reply::Null) => Err(UploadFailure::Lost),
                Some(_) => Err(UploadFailure::Unsupported),
            };
        }
        if self.token.is_ok() {
            self.parts.add(item);
        }
        Ok(())
    }

    /// Builds the commit, which has the last items. With `unchanged`, it applies only if the key has
    /// no write after that time, and that many elements.
    pub fn finish(
        mut self,
        unchanged: Option<(Hlc, usize)>,
    ) -> Result<UploadCommit, UploadFailure> {
        let command = self.step("COMMIT");
        self.token?;
        let mut command = command.ok_or(UploadFailure::Unsupported)?;
        if let Some((latest, count)) = unchanged {
            command.extend(["UNCHANGED".into(), word(latest.0), word(count)]);
        }
        let installation_max = Duration::from_secs((self.bytes / INSTALL_RATE_MIN) as u64);
        Ok(UploadCommit { command, installation_max })
    }

    /// The command with the collected items, unless the upload has failed or fails now.
    fn step(&mut self, name: &'static str) -> Option<Vec<Bytes>> {
        let token = self.token.as_ref().ok()?.clone();
        let Some(payload) = self.parts.take() else {
            self.token = Err(UploadFailure::Unsupported);
            return None;
        };
        self.bytes += payload.len().max(PART_BYTES_MAX);
        let start = ["RESTORE".into(), self.key.clone(), word(self.expires_ms), payload];
        Some([start, ["REPLACE".into(), "ABSTTL".into(), name.into(), token]].concat())
    }
}

fn word(number: impl ToString) -> Bytes {
    number.to_string().into()
}

/// The last step of an upload.
#[derive(Debug)]
pub struct UploadCommit {
    /// Its reply is null if it is not applied, because the key has changed or the parts are gone.
    pub command: Vec<Bytes>,
    /// The reply comes once the key is installed, which may take this long.
    pub installation_max: Duration,
}

impl UploadCommit {
    /// Sends the command again as long as that may help, given its `first` reply. Returns the reply
    /// to all copies together, which is `-UNKNOWN` if one may yet be applied. `None` if none can, and
    /// only the key shows whether one was.
    pub fn settle<T: UploadTarget>(
        &self,
        first: Reply,
        target: &mut T,
    ) -> Result<Option<Reply>, T::Error> {
        resend(target, &self.command, first, self.installation_max)
    }
}

/// See [`UploadCommit::settle`]. A busy node must not make a key start again, or it might never
/// finish.
fn resend<T: UploadTarget>(
    target: &mut T,
    command: &[Bytes],
    mut reply: Reply,
    extra: Duration,
) -> Result<Option<Reply>, T::Error> {
    let (mut unknown, mut began, mut refused_since) = (None, None, None);
    loop {
        if reply.is_error() && reply.may_have_written() {
            (unknown, refused_since) = (Some(reply.clone()), None);
        } else if !reply.is_try_again() {
            break;
        }
        let now = target.pause(RESEND_PAUSE);
        if now > *began.get_or_insert(now) + RESENDING_MAX + extra
            || now > *refused_since.get_or_insert(now) + RESENDING_MAX
        {
            break;
        }
        reply = target.request(command)?;
    }
    Ok(match (unknown, reply) {
        (Some(_), Reply::Null) => None,
        (Some(unknown), Reply::Error(_)) => Some(unknown),
        (_, reply) => Some(reply),
    })
}
