//! The reference semantics of the hash field expiry commands. A command names each field once.
//!
//! From format level 4 an expiry is a register of its own, so changing it writes neither the value
//! nor the type. A time that is not in the future removes the field.

use super::local::{Answer, Evaluation, Writer, error, reply_only};
use super::plain::{Kind, Text, integer};

/// Executes a command; `words` follow its key.
pub fn execute(w: Writer<'_>, name: &str, words: &[&[u8]]) -> Evaluation {
    let Some(keyword) = words.iter().position(|word| *word == b"FIELDS") else {
        return reply_only(Answer::NoRule);
    };
    if w.is_other_than(Kind::Hash) {
        return error("WRONGTYPE");
    }
    let (options, names) = (&words[..keyword], &words[keyword + 2..]);
    let has = |option: &str| options.contains(&option.as_bytes());
    let time = options.iter().find_map(|word| integer(word)).map(|ms| ms as u64);
    match (name, time) {
        ("HPEXPIREAT", Some(ms)) => each(w, names, &Answer::Int(-2), |w, name, _| {
            let old = w.seen.untils.get(name).copied();
            let refused = has("NX") && old.is_some()
                || has("XX") && old.is_none()
                || has("GT") && ms <= old.unwrap_or(u64::MAX)
                || has("LT") && ms >= old.unwrap_or(u64::MAX);
            Answer::Int(if refused { 0 } else { expire(w, name, ms) })
        }),
        ("HPERSIST", None) => {
            each(w, names, &Answer::Int(-2), |w, name, _| Answer::Int(persist(w, name)))
        }
        ("HGETDEL", None) => each(w, names, &Answer::Null, |w, name, value| {
            w.register(Kind::Hash, name, None);
            Answer::Bulk(value)
        }),
        ("HGETEX", _) => each(w, names, &Answer::Null, |w, name, value| {
            if let Some(ms) = time {
                expire(w, name, ms);
            } else if has("PERSIST") {
                persist(w, name);
            }
            Answer::Bulk(value)
        }),
        ("HSETEX", _) => {
            let mut exist = names.iter().step_by(2).map(|name| w.value(name).is_some());
            match exist.any(|exists| if exists { has("FNX") } else { has("FXX") }) {
                true => reply_only(Answer::Int(0)),
                false => set(w, names, time, has("KEEPTTL")),
            }
        }
        _ => reply_only(Answer::NoRule),
    }
}

/// Answers for each field: with `act` if it exists.
fn each(
    mut w: Writer<'_>,
    names: &[&[u8]],
    missing: &Answer,
    act: impl Fn(&mut Writer<'_>, &[u8], Text) -> Answer,
) -> Evaluation {
    let answer = |name: &&[u8]| match w.value(name).cloned() {
        Some(value) => act(&mut w, name, value),
        None => missing.clone(),
    };
    let answers = names.iter().map(answer).collect();
    w.done(Answer::List(answers))
}

fn expire(w: &mut Writer<'_>, name: &[u8], ms: u64) -> i64 {
    if ms <= w.place.now {
        w.register(Kind::Hash, name, None);
        return 2;
    }
    w.renew(name, ms);
    1
}

fn persist(w: &mut Writer<'_>, name: &[u8]) -> i64 {
    if !w.seen.untils.contains_key(name) {
        return -1;
    }
    w.renew(name, 0);
    1
}

fn set(mut w: Writer<'_>, pairs: &[&[u8]], time: Option<u64>, keeps: bool) -> Evaluation {
    let (creates, past) = (!w.exists(), time.is_some_and(|ms| ms <= w.place.now));
    for &[name, value] in pairs.as_chunks().0 {
        let value = value.to_vec();
        if !past {
            w.claim(Kind::Hash, creates);
            match keeps {
                true => w.register_keeping(Kind::Hash, name, value),
                false => w.register_until(Kind::Hash, name, Some(value), time.unwrap_or(0)),
            }
        } else if w.value(name).is_some() {
            w.register(Kind::Hash, name, None);
        }
    }
    w.done(Answer::Int(1))
}
