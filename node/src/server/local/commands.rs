//! COMMAND: exposes the command table to clients.

use super::super::session::Session;
use super::syntax_error;
use bytes::Bytes;
use flotilla_protocol::acl::{KeyAccess, key_accesses};
use flotilla_protocol::command::syntax::{self, Argument, Form};
use flotilla_protocol::command::{
    Command, Family, Flags, Id, KeySpec, SUBCOMMANDS, Spec, Subcommand, TABLE, glob_matches,
    is_container, lookup, named_subcommand, subcommands_of,
};
use flotilla_protocol::resp::Reply;

/// The most names in one request. The reply is about a thousand times larger than the names.
const NAMES_MAX: usize = 1024;

/// Whether the connection's port has a command.
fn has(session: &Session, spec: &Spec) -> bool {
    if session.is_sentinel() { super::sentinel_port::has(spec.id) } else { !session.hides(spec.id) }
}

fn table(session: &Session) -> impl Iterator<Item = &'static Spec> {
    TABLE.iter().filter(move |spec| has(session, spec))
}

/// All commands.
pub(super) fn all(session: &Session) -> Reply {
    Reply::Array(table(session).map(entry).collect())
}

pub(super) fn command(session: &mut Session, name: &str, args: &[Bytes]) -> Reply {
    match name {
        "count" => Reply::Int(table(session).count() as i64),
        "info" | "docs" if args.len() - 2 > NAMES_MAX => {
            Reply::error(format!("ERR COMMAND {name} takes {NAMES_MAX} names at most"))
        }
        "info" if args.len() == 2 => all(session),
        "info" => Reply::Array(args[2..].iter().map(|name| info(session, name)).collect()),
        "docs" => docs(session, &args[2..]),
        "getkeys" => get_keys(&args[2..], false),
        "getkeysandflags" => get_keys(&args[2..], true),
        "list" => list(session, &args[2..]),
        _ => unreachable!("command|{name} is in the table"),
    }
}

fn info(session: &Session, name: &[u8]) -> Reply {
    match (lookup(name), find_subcommand(name)) {
        (Some(spec), _) if has(session, spec) => entry(spec),
        (None, Some(sub)) if has(session, sub.container()) => sub_entry(sub),
        _ => Reply::Null,
    }
}

fn find_subcommand(name: &[u8]) -> Option<&'static Subcommand> {
    SUBCOMMANDS.iter().find(|sub| name.eq_ignore_ascii_case(sub.full_name.as_bytes()))
}

/// A command's ten-element entry in COMMAND INFO.
fn entry(spec: &Spec) -> Reply {
    // Redis shows the keys of OBJECT with its subcommands.
    let bare = Spec { keys: KeySpec::NONE, flags: Flags::NONE, ..*spec };
    let spec = if spec.is_keyed_container() { &bare } else { spec };
    let subs = subcommands_of(spec.id).map(sub_entry).collect();
    elements(spec, spec.categories(), subs)
}

fn sub_entry(sub: &Subcommand) -> Reply {
    let spec = Spec {
        name: sub.full_name,
        arity: sub.arity,
        flags: sub.flags,
        keys: sub.keys(),
        ..*sub.container()
    };
    elements(&spec, sub.categories(), vec![])
}

fn elements(spec: &Spec, categories: Vec<&'static str>, subs: Vec<Reply>) -> Reply {
    Reply::Array(vec![
        Reply::bulk(spec.name),
        Reply::Int(i64::from(spec.arity)),
        Reply::words(spec.flags.names()),
        Reply::Int(i64::from(spec.keys.first)),
        Reply::Int(i64::from(spec.keys.last)),
        Reply::Int(if spec.keys.first == 0 { 0 } else { i64::from(spec.keys.step) }),
        Reply::words(categories),
        Reply::Set(vec![]),
        Reply::Set(key_specs(spec)),
        Reply::Set(subs),
    ])
}

fn map<const N: usize>(fields: [(&'static str, Reply); N]) -> Reply {
    Reply::Map(fields.into_iter().map(|(name, value)| (Reply::bulk(name), value)).collect())
}

/// The key specifications of Redis 7, which supersede first, last and step.
fn key_specs(spec: &Spec) -> Vec<Reply> {
    let KeySpec { first, last, step, counted, options, .. } = spec.keys;
    let (first, last, step) = (i64::from(first), i64::from(last), i64::from(step));
    let update = spec.is_write();
    if spec.family == Family::PubSub && first > 0 {
        return vec![not_a_key(key_range(update, first, last, step))];
    }
    if spec.keys.is_listed() {
        let from = Reply::Int(if spec.id == Id::XreadGroup { 4 } else { 1 });
        let begin = map([("keyword", Reply::bulk("STREAMS")), ("startfrom", from)]);
        let half = [("lastkey", -1), ("keystep", 1), ("limit", 2)];
        let half = map(half.map(|(name, value)| (name, Reply::Int(value))));
        return vec![key_spec(false, "keyword", begin, ("range", half))];
    }
    if options.is_some() || spec.id == Id::SortRo {
        let source = key_range(false, first, last, step);
        return std::iter::once(source).chain(named_specs(spec)).collect();
    }
    if counted > 0 {
        let target = (first > 0).then(|| key_range(update, first, last, step));
        return target.into_iter().chain([counted_spec(spec)]).collect();
    }
    if first == 0 {
        return Vec::new();
    }
    // In these commands the first key has a different role from the others.
    let stores = matches!(spec.id, Id::SinterStore | Id::SunionStore | Id::SdiffStore);
    let two = update && spec.keys == KeySpec::TWO;
    if stores || two || matches!(spec.id, Id::BitOp | Id::PfMerge) {
        return vec![key_range(update, first, first, 1), key_range(update, first + 1, last, step)];
    }
    vec![key_range(update, first, last, step)]
}

/// A shard channel has a slot like a key, but is not a key.
fn not_a_key(mut key_spec: Reply) -> Reply {
    if let Reply::Map(fields) = &mut key_spec {
        fields[0].1 = Reply::words(["not_key"]);
    }
    key_spec
}

fn key_range(update: bool, first: i64, last: i64, step: i64) -> Reply {
    // `lastkey` is relative to the first key, or to the end if it is negative.
    let last = if last < 0 { last } else { last - first };
    key_spec(update, "index", map([("index", Reply::Int(first))]), range(last, step))
}

fn range(last: i64, step: i64) -> (&'static str, Reply) {
    let range = [("lastkey", last), ("keystep", step), ("limit", 0)];
    ("range", map(range.map(|(name, value)| (name, Reply::Int(value)))))
}

fn key_spec(
    update: bool,
    begins: &'static str,
    begin: Reply,
    (found_by, find): (&'static str, Reply),
) -> Reply {
    let flags = if update { ["RW", "update"] } else { ["RO", "access"] };
    let part = |by: &'static str, how| map([("type", Reply::bulk(by)), ("spec", how)]);
    map([
        ("flags", Reply::words(flags)),
        ("begin_search", part(begins, begin)),
        ("find_keys", part(found_by, find)),
    ])
}

/// The key specifications for keys that follow an option keyword.
fn named_specs(spec: &Spec) -> Vec<Reply> {
    // The keys of SORT's patterns are unknown in advance. Redis reports its destination as unknown
    // too.
    let unknown = |update| key_spec(update, "unknown", map([]), ("unknown", map([])));
    match (spec.id, spec.keys.options) {
        (Id::Sort, _) => vec![unknown(false), unknown(true)],
        (Id::Migrate, _) => {
            let begin = map([("keyword", Reply::bulk("KEYS")), ("startfrom", Reply::Int(-2))]);
            vec![key_spec(true, "keyword", begin, range(-1, 1))]
        }
        (_, None) => vec![unknown(false)],
        (_, Some(options)) => {
            let from = Reply::Int(i64::from(options.from));
            let after = |word: &&'static str| {
                let begin = map([("keyword", Reply::bulk(*word)), ("startfrom", from.clone())]);
                key_spec(true, "keyword", begin, range(0, 1))
            };
            options.key_words.iter().map(after).collect()
        }
    }
}

/// The key specification for keys that follow a `numkeys` argument.
fn counted_spec(spec: &Spec) -> Reply {
    let at = i64::from(spec.keys.counted);
    let number = [("keynumidx", 0), ("firstkey", 1), ("keystep", i64::from(spec.keys.step.max(1)))];
    let number = map(number.map(|(name, value)| (name, Reply::Int(value))));
    let has_values = spec.keys == KeySpec::COUNTED_PAIRS;
    let update = (has_values || spec.keys.may_count_none) && !spec.flags.has(Flags::READONLY);
    key_spec(update, "index", map([("index", Reply::Int(at))]), ("keynum", number))
}

fn docs(session: &Session, names: &[Bytes]) -> Reply {
    let named = |name: &Bytes| match (lookup(name), find_subcommand(name)) {
        (Some(spec), _) => has(session, spec).then(|| doc(spec)),
        (None, sub) => sub.filter(|sub| has(session, sub.container())).map(sub_doc),
    };
    Reply::Map(match names {
        [] => table(session).map(doc).collect(),
        names => names.iter().filter_map(named).collect(),
    })
}

fn doc(spec: &Spec) -> (Reply, Reply) {
    let mut fields = vec![
        (Reply::bulk("summary"), Reply::bulk(spec.summary)),
        (Reply::bulk("since"), Reply::bulk("1.0.0")),
        (Reply::bulk("group"), Reply::bulk(spec.family.group())),
        (Reply::bulk("complexity"), Reply::bulk(spec.complexity)),
    ];
    fields.extend(arguments_field(spec, &syntax::of_command(spec)));
    let subs: Vec<_> = subcommands_of(spec.id).map(sub_doc).collect();
    if !subs.is_empty() {
        fields.push((Reply::bulk("subcommands"), Reply::Map(subs)));
    }
    (Reply::bulk(spec.name), Reply::Map(fields))
}

fn sub_doc(sub: &Subcommand) -> (Reply, Reply) {
    let mut fields = vec![
        (Reply::bulk("summary"), Reply::bulk(sub.summary)),
        (Reply::bulk("since"), Reply::bulk("1.0.0")),
        (Reply::bulk("group"), Reply::bulk(sub.container().family.group())),
        (Reply::bulk("complexity"), Reply::bulk(sub.container().complexity)),
    ];
    fields.extend(arguments_field(sub.container(), &syntax::of_subcommand(sub)));
    (Reply::bulk(sub.full_name), Reply::Map(fields))
}

fn arguments_field(spec: &Spec, arguments: &[Argument]) -> Option<(Reply, Reply)> {
    // The last key specification covers all further keys.
    let last = key_specs(spec).len().saturating_sub(1) as i64;
    let mut key_specs = (0..last).chain(std::iter::repeat(last));
    let docs = arguments.iter().map(|it| argument_doc(it, &mut key_specs)).collect();
    (!arguments.is_empty()).then(|| (Reply::bulk("arguments"), Reply::Array(docs)))
}

/// `key_specs` yields the index of each key's specification.
fn argument_doc(argument: &Argument, key_specs: &mut dyn Iterator<Item = i64>) -> Reply {
    let mut parts = |all: &[Argument]| {
        let docs = all.iter().map(|it| argument_doc(it, key_specs)).collect();
        Some(("arguments", Reply::Array(docs)))
    };
    let (name, kind, detail) = match &argument.form {
        Form::Choice(all) => ("choice".to_owned(), "oneof", parts(all)),
        Form::Sequence(all) => ("sequence".to_owned(), "block", parts(all)),
        Form::Key(name) => {
            (name.clone(), "key", key_specs.next().map(|at| ("key_spec_index", Reply::Int(at))))
        }
        Form::Value(name) => (name.clone(), "string", None),
        Form::Word(word) => {
            (word.to_lowercase(), "pure-token", Some(("token", Reply::bulk(word.clone()))))
        }
    };
    let flags = [(argument.is_optional, "optional"), (argument.repeats, "multiple")];
    let flags = Vec::from_iter(flags.into_iter().filter(|(has, _)| *has).map(|(_, flag)| flag));
    let flags = (!flags.is_empty()).then(|| ("flags", Reply::words(flags)));
    let fields = [("name", Reply::bulk(name)), ("type", Reply::bulk(kind))];
    let fields = fields.into_iter().chain(flags).chain(detail);
    Reply::Map(fields.map(|(name, value)| (Reply::bulk(name), value)).collect())
}

fn get_keys(args: &[Bytes], with_flags: bool) -> Reply {
    let unknown = || Reply::error("ERR Invalid command specified");
    let Some(spec) = args.first().and_then(|name| lookup(name)) else { return unknown() };
    let container = args.len() > 1 && is_container(spec.id);
    let (keys, fits) = match container.then(|| named_subcommand(spec.id, &args[1])) {
        None => (spec.keys, spec.takes(args.len())),
        Some(None) => return unknown(),
        Some(Some(sub)) => (sub.keys(), sub.takes(args.len())),
    };
    // A shard channel is routed like a key, but is not a key.
    if !keys.has_keys() || spec.family == Family::PubSub {
        return Reply::error("ERR The command has no key arguments");
    }
    if !fits {
        return Reply::error("ERR Invalid number of arguments specified for command");
    }
    if !keys.counts(args) {
        return Reply::error("ERR Invalid arguments specified for command");
    }
    if with_flags {
        let command = Command { spec, args: args.to_vec() };
        let pair = |(key, access): (&Bytes, KeyAccess)| {
            Reply::Array(vec![Reply::Bulk(key.clone()), Reply::words(access.names())])
        };
        return Reply::Array(key_accesses(&command).map(pair).collect());
    }
    Reply::bulks(keys.positions(args).map(|position| args[position].clone()))
}

/// COMMAND LIST: each command's name, followed by those of its subcommands.
fn list(session: &Session, filter: &[Bytes]) -> Reply {
    type Matches<'f> = Box<dyn Fn(&str, &[&str]) -> bool + 'f>;
    let matches: Matches<'_> = match filter {
        [] => Box::new(|_, _| true),
        [by, kind, value] if by.eq_ignore_ascii_case(b"filterby") => {
            match kind.to_ascii_lowercase().as_slice() {
                b"module" => Box::new(|_, _| false),
                b"aclcat" => Box::new(move |_, categories| {
                    let has = |category: &&str| {
                        value.eq_ignore_ascii_case(category.trim_start_matches('@').as_bytes())
                    };
                    categories.iter().any(has)
                }),
                b"pattern" => Box::new(move |name, _| glob_matches(value, name.as_bytes(), true)),
                _ => return syntax_error(),
            }
        }
        _ => return syntax_error(),
    };
    let mut names = Vec::new();
    for spec in table(session) {
        names.extend(matches(spec.name, &spec.categories()).then_some(spec.name));
        let subs = subcommands_of(spec.id);
        names.extend(
            subs.filter(|sub| matches(sub.full_name, &sub.categories())).map(|sub| sub.full_name),
        );
    }
    Reply::bulks(names)
}
