//! Encodes a key's contents as a payload body, with raw strings and each type's simplest encoding.

use super::decode::form;
use super::stream;
use crate::commands::keys::contents::Contents;
use bytes::Bytes;
use flotilla_model::Type;
use flotilla_model::types::sorted_set::score_of;

/// A length takes one byte, two bytes, or a marker byte and four more.
const SHORT: usize = 1 << 6;
const MIDDLE: usize = 1 << 14;
const MIDDLE_MARK: u16 = 0x4000;
pub(super) const LONG_MARK: u8 = 0x80;
/// Precedes a number of eight bytes.
pub(super) const LONGER_MARK: u8 = 0x81;

pub(super) fn put_len(out: &mut Vec<u8>, len: usize) {
    match len {
        0..SHORT => out.push(len as u8),
        SHORT..MIDDLE => out.extend_from_slice(&(MIDDLE_MARK | len as u16).to_be_bytes()),
        _ => {
            out.push(LONG_MARK);
            // Contents are far below 4 GiB.
            out.extend_from_slice(&(len as u32).to_be_bytes());
        }
    }
}

pub(super) fn put_number(out: &mut Vec<u8>, number: u64) {
    match u32::try_from(number) {
        Ok(number) => put_len(out, number as usize),
        Err(_) => {
            out.push(LONGER_MARK);
            out.extend_from_slice(&number.to_be_bytes());
        }
    }
}

pub(super) fn put_text(out: &mut Vec<u8>, text: &[u8]) {
    put_len(out, text.len());
    out.extend_from_slice(text);
}

pub(super) fn body(contents: &Contents) -> Vec<u8> {
    let mut out = Vec::new();
    let (ty, all) = match contents {
        Contents::String(value) => {
            out.push(form::STRING);
            put_text(&mut out, value);
            return out;
        }
        Contents::ExpiringHash(fields) => return super::expiring::body(fields),
        Contents::Stream(image) => {
            stream::encode(&mut out, image);
            return out;
        }
        Contents::Elements(ty, all) => (*ty, all),
    };
    out.push(form_of(ty));
    put_len(&mut out, all.len());
    all.iter().for_each(|(name, value)| put_element(&mut out, ty, name, value));
    out
}

pub(super) fn form_of(ty: Type) -> u8 {
    match ty {
        Type::String => form::STRING,
        Type::List => form::LIST,
        Type::Set => form::SET,
        Type::SortedSet => form::SORTED_SET,
        Type::Hash => form::HASH,
        Type::Stream => form::STREAM_2,
    }
}

/// Writes an element of a list, a set, a sorted set or a hash.
pub(super) fn put_element(out: &mut Vec<u8>, ty: Type, name: &[u8], value: &Bytes) {
    if !ty.has_positions() {
        put_text(out, name);
    }
    match ty {
        Type::SortedSet => {
            let score = score_of(value).unwrap_or_default();
            out.extend_from_slice(&score.to_le_bytes());
        }
        Type::Hash | Type::List => put_text(out, value),
        Type::Set | Type::String | Type::Stream => {}
    }
}
