//! Keeps the [recorded replies](crate::messages::recorded) that a replica has recently applied.
//!
//! They are only in memory. A write is therefore known to be absent only if, since it was sent, the
//! replica has not restarted, installed a snapshot, merged a full sync or evicted a later record.

use super::Group;
use super::ring::Ring;
use crate::messages::recorded::{ReplyAddress, ReplyLookup, ReplyQuery};
use crate::messages::sync::Answer;
use bytes::Bytes;
use flotilla_model::Message;
use std::io;
use std::time::{Duration, Instant};

/// The payloads of the records, with their ids.
#[derive(Debug)]
pub(super) struct RecordedReplies(Ring<(u64, Bytes)>);

impl RecordedReplies {
    pub(super) fn after(index: u64) -> RecordedReplies {
        RecordedReplies(Ring::after(index))
    }

    /// Takes the messages of the kind `Reply` from the entry at `index`.
    pub(super) fn add(&mut self, index: u64, messages: Vec<Message>, now: Instant) {
        let mut records = Vec::new();
        for message in messages.into_iter().filter(|message| !message.ships) {
            match ReplyAddress::of(&message) {
                Some(address) => records.push((address.id, message.payload)),
                None => self.0.note_gap(index, now),
            }
        }
        if !records.is_empty() {
            let bytes = records.iter().map(|(_, payload)| payload.len()).sum();
            self.0.push(index, records, bytes, now);
        }
    }

    pub(super) fn trim(&mut self, now: Instant) {
        self.0.trim(now);
    }

    /// `Absent` means here only that the write has not arrived so far.
    pub(super) fn find(&self, id: u64, sent: Instant) -> ReplyLookup {
        match self.0.added_since(sent).find(|(known, _)| *known == id) {
            Some((_, payload)) => ReplyLookup::Applied(payload.clone()),
            None if self.0.is_complete_since(sent) => ReplyLookup::Absent,
            None => ReplyLookup::Undecided,
        }
    }
}

impl Group {
    /// What has become of a forwarded write, if this replica leads.
    pub async fn recorded_reply(&self, query: ReplyQuery) -> io::Result<Answer<ReplyLookup>> {
        let sent = Instant::now().checked_sub(Duration::from_millis(query.age_ms));
        let Some(feed) = self.messaging.feed().filter(|_| self.leads()) else {
            return Ok(self.not_leader());
        };
        // Before the lookup, so that nothing can arrive in between.
        let is_final = match query.successor {
            None => false,
            Some(home) => match self.has_earlier_writes(home).await? {
                Answer::Done(has_all) => has_all,
                _ => return Ok(self.not_leader()),
            },
        };
        Ok(Answer::Done(match sent.map(|sent| feed.recorded_reply(query.id, sent)) {
            Some(found @ ReplyLookup::Applied(_)) if self.barriers_include_rows().await => found,
            Some(ReplyLookup::Absent) if is_final => ReplyLookup::Absent,
            _ => ReplyLookup::Undecided,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::recorded::{RECORDED_BYTES_MAX, gap};
    use flotilla_protocol::resp::Reply;
    use flotilla_topology::ids::ClusterId;
    use flotilla_topology::slot::Slot;

    fn merged(id: u64, reply: &Reply) -> Vec<Message> {
        let address = ReplyAddress { cluster: ClusterId(2), slot: Slot(0), id };
        vec![Message { ships: false, ..address.record(reply) }]
    }

    #[test]
    fn a_write_is_absent_only_if_no_record_can_have_been_missed_since_it_was_sent() {
        let before_start = Instant::now();
        let (mut replies, start) = (RecordedReplies::after(0), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        assert_eq!(replies.find(7, before_start), ReplyLookup::Undecided);
        assert_eq!(replies.find(7, at(1)), ReplyLookup::Absent);

        replies.add(1, merged(7, &Reply::Int(5)), at(2));
        replies.add(2, vec![gap()], at(4));
        replies.add(3, merged(8, &Reply::Ok), at(6));
        assert_eq!(replies.find(7, at(1)).reply(), Some(Reply::Int(5)));
        assert_eq!(replies.find(9, at(5)), ReplyLookup::Absent);

        replies.trim(at(33));
        assert_eq!(
            replies.find(9, at(3)),
            ReplyLookup::Undecided,
            "the gap outlasts older records"
        );
        replies.trim(at(37));
        assert_eq!(replies.find(8, at(5)), ReplyLookup::Undecided);
        assert_eq!(replies.find(9, at(7)), ReplyLookup::Absent);
    }

    #[test]
    fn a_write_with_too_large_a_reply_is_not_absent() {
        let (mut replies, now) = (RecordedReplies::after(0), Instant::now());
        replies.add(1, merged(7, &Reply::Bulk(vec![0; RECORDED_BYTES_MAX + 1].into())), now);
        let found = replies.find(7, now);
        assert_eq!((found.reply(), found), (None, ReplyLookup::Applied(Bytes::new())));
    }
}
