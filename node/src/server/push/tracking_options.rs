//! The arguments of CLIENT TRACKING, and which of them may change while tracking is on.

use bytes::Bytes;
use flotilla_base::integer::parse_integer;
use flotilla_protocol::resp::Reply;

/// Prefixes of one client. Each changed key is compared with each of them.
const PREFIXES_MAX: usize = 256;
/// Bytes of one client's prefixes together.
const PREFIXES_BYTES_MAX: usize = 64 << 10;

/// How a client's keys are tracked.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(in crate::server) struct TrackingOptions {
    pub(in crate::server) redirect: Option<u64>,
    pub(in crate::server) broadcast: bool,
    pub(in crate::server) opt_in: bool,
    pub(in crate::server) opt_out: bool,
    pub(in crate::server) no_loop: bool,
    /// In broadcast mode, in order. The empty prefix matches every key.
    pub(in crate::server) prefixes: Vec<Bytes>,
}

impl TrackingOptions {
    /// Reads the arguments after CLIENT TRACKING. `None` is OFF. `exists` says whether a client id
    /// is in use.
    pub(in crate::server) fn parse(
        args: &[Bytes],
        exists: impl Fn(u64) -> bool,
    ) -> Result<Option<TrackingOptions>, Reply> {
        let syntax_error = || Reply::error("ERR syntax error");
        let (switch, rest) = args.split_first().ok_or_else(syntax_error)?;
        let (mut options, mut rest) = (TrackingOptions::default(), rest.iter());
        while let Some(word) = rest.next() {
            match word.to_ascii_lowercase().as_slice() {
                b"bcast" => options.broadcast = true,
                b"optin" => options.opt_in = true,
                b"optout" => options.opt_out = true,
                b"noloop" => options.no_loop = true,
                b"prefix" => {
                    let prefix = rest.next().ok_or_else(syntax_error)?;
                    options.prefixes.push(Bytes::copy_from_slice(prefix));
                }
                b"redirect" => {
                    let id = rest.next().ok_or_else(syntax_error)?;
                    if options.redirect.is_some() {
                        let line = "ERR A client can only redirect to a single other client";
                        return Err(Reply::error(line));
                    }
                    let id = parse_integer(id).ok_or_else(|| {
                        Reply::error("ERR value is not an integer or out of range")
                    })?;
                    let id = u64::try_from(id).ok().filter(|id| exists(*id)).ok_or_else(|| {
                        Reply::error("ERR The client ID you want redirect to does not exist")
                    })?;
                    options.redirect = Some(id);
                }
                _ => return Err(syntax_error()),
            }
        }
        match switch.to_ascii_lowercase().as_slice() {
            b"on" => Ok(Some(options)),
            b"off" => Ok(None),
            _ => Err(syntax_error()),
        }
    }

    /// The options in force once these are given to a client that has `current`.
    pub(in crate::server) fn on_top_of(
        mut self,
        current: Option<&TrackingOptions>,
    ) -> Result<TrackingOptions, Reply> {
        let switches = |what: &str| {
            format!(
                "ERR You can't switch {what} before disabling tracking for this client, and then \
                 re-enabling it with a different mode."
            )
        };
        let is_opposite =
            |old: &TrackingOptions| (old.opt_in && self.opt_out) || (old.opt_out && self.opt_in);
        let known = current.map_or(&[][..], |current| &current.prefixes);
        let all = || known.iter().chain(&self.prefixes);
        let line = if !self.broadcast && !self.prefixes.is_empty() {
            "ERR PREFIX option requires BCAST mode to be enabled".to_owned()
        } else if current.is_some_and(|old| old.broadcast != self.broadcast) {
            switches("BCAST mode on/off")
        } else if self.broadcast && (self.opt_in || self.opt_out) {
            "ERR OPTIN and OPTOUT are not compatible with BCAST".to_owned()
        } else if self.opt_in && self.opt_out {
            "ERR You can't specify both OPTIN mode and OPTOUT mode".to_owned()
        } else if current.is_some_and(is_opposite) {
            switches("OPTIN/OPTOUT mode")
        } else if all().count() > PREFIXES_MAX
            || all().map(Bytes::len).sum::<usize>() > PREFIXES_BYTES_MAX
        {
            format!(
                "ERR a client may track at most {PREFIXES_MAX} prefixes of {PREFIXES_BYTES_MAX} \
                 bytes together"
            )
        } else {
            check_overlaps(known, &self.prefixes)?;
            if self.broadcast && self.prefixes.is_empty() {
                self.prefixes.push(Bytes::new());
            }
            self.prefixes.extend_from_slice(known);
            self.prefixes.sort_unstable();
            self.prefixes.dedup();
            return Ok(self);
        };
        Err(Reply::error(line))
    }
}

fn check_overlaps(known: &[Bytes], given: &[Bytes]) -> Result<(), Reply> {
    for (at, prefix) in given.iter().enumerate() {
        let overlaps = |other: &&Bytes| other.starts_with(prefix) || prefix.starts_with(other);
        let existing = known.iter().find(overlaps).map(|other| ("an existing", other));
        let provided = || given[at + 1..].iter().find(overlaps).map(|p| ("another provided", p));
        if let Some((which, other)) = existing.or_else(provided) {
            let (prefix, other) = (String::from_utf8_lossy(prefix), String::from_utf8_lossy(other));
            return Err(Reply::error(format!(
                "ERR Prefix '{prefix}' overlaps with {which} prefix '{other}'. Prefixes for a \
                 single client must not overlap."
            )));
        }
    }
    Ok(())
}
