//! Requests about keyspace notifications, as a part of [`Ask`].

use super::transaction::Ask;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use flotilla_topology::policy::{KeyspaceEvents, TransferStep};

/// The tag of [`Ask::Events`], which the setting follows if it is to be changed.
pub(super) const EVENTS: u8 = 80;
/// The tag of [`Ask::Transfer`], which the step and the inner request follow.
pub(super) const TRANSFER: u8 = 81;

const STEPS: [TransferStep; 3] =
    [TransferStep::MoveFrom, TransferStep::MoveTo, TransferStep::CopyTo];

pub(super) fn put_events(out: &mut Encoder, setting: Option<KeyspaceEvents>) {
    out.put_u8(EVENTS);
    out.put_option(setting, |out, setting| {
        out.put_varint(u64::from(setting.flags));
        out.put_varint(u64::from(setting.database));
    });
}

pub(super) fn take_events(input: &mut Decoder<'_>) -> Result<Ask, DecodeError> {
    let setting = input.option(|input| {
        let error = input.error("notification flags of 16 bits");
        let flags = u16::try_from(input.varint()?).map_err(|_| error)?;
        Ok(KeyspaceEvents { flags, database: input.varint32()?, transfer: None })
    });
    setting.map(Ask::Events)
}

pub(super) fn take_step(input: &mut Decoder<'_>) -> Result<TransferStep, DecodeError> {
    let error = input.error("a step of a transfer (0 to 2)");
    STEPS.get(usize::from(input.u8()?)).copied().ok_or(error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::transaction::AskRequest;
    use crate::testing::{GROUP, command};

    #[test]
    fn requests_have_fixed_bytes_and_do_not_nest() {
        let encode = |ask| AskRequest { group: GROUP, ask }.encode();
        let setting = KeyspaceEvents { flags: 0x1040, database: 3, transfer: None };
        let step = |ask| Ask::Transfer(TransferStep::MoveTo, Box::new(ask));
        let transfer = step(Ask::WriteAndWatch(command("DEL k")));
        for (ask, end) in [
            (Ask::Events(None), &b"\x50\x00"[..]),
            (Ask::Events(Some(setting)), b"\x50\x01\xc0\x20\x03"),
            (transfer.clone(), b"\x51\x01\x3c\x02\x03DEL\x01k"),
        ] {
            let bytes = encode(ask.clone());
            assert!(bytes.ends_with(end), "{bytes:?}");
            assert_eq!(AskRequest::decode(&bytes).map(|request| request.ask), Ok(ask));
        }
        assert!(AskRequest::decode(&encode(step(transfer))).is_err());
    }
}
