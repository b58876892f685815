//! Pages through the strings under a prefix.

use super::{Error, Kv, Page, Parts, Reason, Scan};
use crate::server::direct::Call;
use flotilla_eval::{RANGE_COUNT_MAX, RangeOptions};
use flotilla_protocol::resp::Reply;
use std::sync::Arc;

/// Pages that one node reads at a time. The router does not charge the parts that it merges to the
/// clients' memory, so their number is limited instead.
pub(super) const SCANS_MAX: usize = 4;

const _: () = assert!(Scan::LIMIT_MAX <= RANGE_COUNT_MAX);

impl Kv {
    /// One page of the strings whose keys start with a prefix, in key order. It needs the rights of
    /// `FLOTILLA RANGE`, but takes any prefix. Each group's part of a page is a linearizable read.
    pub async fn scan_prefix(&self, scan: Scan) -> Result<Page, Error> {
        if !(1..=Scan::LIMIT_MAX).contains(&scan.limit) {
            let message = format!("`limit` must be a number from 1 to {}", Scan::LIMIT_MAX);
            return Err(Error::not_applied(Reason::Invalid, message));
        }
        self.run(
            false,
            |call, parts| async move { page(call, parts, scan).await.map_err(Error::of) },
        )
        .await
    }
}

async fn page(mut call: Call, parts: Arc<Parts>, scan: Scan) -> Result<Page, Reply> {
    let mut options = RangeOptions::new(scan.prefix.clone());
    (options.after, options.count, options.with_values) = (scan.after.clone(), scan.limit, true);
    let command = call.authorize(options.to_args())?;
    call.begin(std::slice::from_ref(&command), false).await?;
    let view = call.view()?;
    let _turn = call.wait(parts.scans.acquire()).await?;
    call.check_rights(&command)?;
    let found = parts.router.clone().scan_strings(view, scan.prefix, scan.after, scan.limit).await;
    call.count(&command, found.as_ref().err().unwrap_or(&Reply::Ok));
    let found = found?;
    let items = found.items.into_iter().filter_map(|(key, value)| Some((key, value?)));
    let page = Page { items: items.collect(), next: found.next };
    call.hold(page.items.iter().map(|(key, value)| key.len() + value.len()).sum())?;
    Ok(page)
}
