//! Builds the reply to `FT.SEARCH` or `FT.INFO` from the answers of a namespace's groups, in the
//! shapes that Redis' search module has in RESP2 and RESP3.

use super::hits::{Hit, Hits};
use super::options::{Content, Search};
use super::words::error;
use bytes::Bytes;
use flotilla_model::index::{Attribute, Definition, Kind};
use flotilla_protocol::resp::{Protocol, Reply};

/// Why the groups' answers give no reply.
#[derive(Debug, PartialEq)]
pub enum Incomplete {
    /// No group has the index.
    Unknown,
    /// The groups have different definitions: a change is in progress, or was interrupted.
    Differs,
    /// A group is still building the index.
    Building,
    /// The client gets this error.
    Failed(Reply),
}

fn unreadable() -> Incomplete {
    Incomplete::Failed(error("a group's answer about an index cannot be read"))
}

/// Collects the answers of all groups about one index.
#[derive(Debug, Default)]
struct Agreement {
    /// The encoded definition in the first answer; `Some(None)` if that group has none.
    definition: Option<Option<Bytes>>,
}

impl Agreement {
    /// What follows the definition in an answer; `None` if the group lacks the index.
    fn check(&mut self, answer: Reply) -> Result<Option<Vec<Reply>>, Incomplete> {
        let (definition, rest) = match answer {
            Reply::Null => (None, None),
            Reply::Array(mut parts) if !parts.is_empty() => match parts.remove(0) {
                Reply::Bulk(definition) => (Some(definition), Some(parts)),
                _ => return Err(unreadable()),
            },
            Reply::Error(_) => return Err(Incomplete::Failed(answer)),
            _ => return Err(unreadable()),
        };
        match *self.definition.get_or_insert_with(|| definition.clone()) == definition {
            true => Ok(rest),
            false => Err(Incomplete::Differs),
        }
    }

    fn finish(self) -> Result<Bytes, Incomplete> {
        self.definition.flatten().ok_or(Incomplete::Unknown)
    }
}

/// The matches of the groups that have answered a search so far.
#[derive(Debug)]
pub struct Results<'a> {
    search: &'a Search,
    agreement: Agreement,
    total: i64,
    hits: Hits,
}

impl<'a> Results<'a> {
    /// Starts without answers.
    pub fn new(search: &'a Search) -> Results<'a> {
        Results { search, agreement: Agreement::default(), total: 0, hits: Hits::new(search) }
    }

    /// Adds a group's answer to `Call::Search`.
    pub fn add(&mut self, answer: Reply) -> Result<(), Incomplete> {
        let Some(parts) = self.agreement.check(answer)? else { return Ok(()) };
        if parts.is_empty() {
            return Err(Incomplete::Building);
        }
        let Ok([Reply::Int(total), Reply::Array(hits)]) = <[Reply; 2]>::try_from(parts) else {
            return Err(unreadable());
        };
        self.total += total;
        if !self.search.counts_all() {
            // The total must not depend on the partitions, or on how each found its page.
            self.total = self.total.min(self.search.wanted() as i64);
        }
        for hit in hits {
            let hit = Hit::from_reply(hit).ok_or_else(unreadable)?;
            self.hits.add(hit).map_err(Incomplete::Failed)?;
        }
        Ok(())
    }

    /// The reply, once every group has answered.
    pub fn finish(self, protocol: Protocol) -> Result<Reply, Incomplete> {
        self.agreement.finish()?;
        let hits = self.hits.finish().into_iter().skip(self.search.offset);
        let has_content = self.search.content != Content::Nothing;
        if protocol == Protocol::Resp2 {
            let mut reply = vec![Reply::Int(self.total)];
            for hit in hits {
                reply.push(Reply::Bulk(hit.key));
                reply.extend(has_content.then_some(hit.content));
            }
            return Ok(Reply::Array(reply));
        }
        let result = |hit: Hit| {
            let content = has_content.then_some(("extra_attributes", hit.content));
            let id = [("id", Reply::Bulk(hit.key))].into_iter();
            map(id.chain(content).chain([("values", Reply::Array(Vec::new()))]))
        };
        Ok(map([
            ("attributes", Reply::Array(Vec::new())),
            ("format", Reply::status("STRING")),
            ("results", Reply::Array(hits.map(result).collect())),
            ("total_results", Reply::Int(self.total)),
            ("warning", Reply::Array(Vec::new())),
        ]))
    }
}

fn map(pairs: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
    Reply::Map(pairs.into_iter().map(|(name, value)| (Reply::status(name), value)).collect())
}

/// The encoded definition in a group's answer to `Call::Info`.
pub fn definition(answer: Reply) -> Result<Bytes, Incomplete> {
    let mut agreement = Agreement::default();
    agreement.check(answer)?;
    agreement.finish()
}

/// The reply to `FT.INFO`, from every group's answer to `Call::Info`.
pub fn info(answers: Vec<Reply>, protocol: Protocol) -> Result<Reply, Incomplete> {
    let (mut agreement, groups) = (Agreement::default(), answers.len() as f64);
    let (mut documents, mut entries, mut building, mut built) = (0, 0, false, 0.0);
    for answer in answers {
        match agreement.check(answer)?.as_deref() {
            None => {}
            Some(
                [Reply::Int(hashes), Reply::Int(rows), Reply::Bool(busy), Reply::Double(share)],
            ) => {
                (documents, entries) = (documents + hashes, entries + rows);
                (building, built) = (building || *busy, built + share);
            }
            Some(_) => return Err(unreadable()),
        }
    }
    let definition = Definition::from_wire(&agreement.finish()?).map_err(|_| unreadable())?;
    let attributes = definition.attributes.iter().map(|it| attribute(it, protocol)).collect();
    let hint = prefix_hint(&definition).map(|hint| ("hint", Reply::bulk(hint)));
    let covers = map([
        ("key_type", Reply::status("HASH")),
        ("prefixes", Reply::bulks(definition.prefixes)),
        ("default_score", Reply::Double(1.0)),
    ]);
    let fields = [
        ("index_name", Reply::Bulk(definition.name)),
        ("index_options", Reply::Array(Vec::new())),
        ("index_definition", covers),
        ("attributes", Reply::Array(attributes)),
        ("num_docs", Reply::Int(documents)),
        ("num_records", Reply::Int(entries)),
        // A value that is not a number counts as a missing field, and fails nothing.
        ("hash_indexing_failures", Reply::Int(0)),
        ("indexing", Reply::Int(building.into())),
        ("percent_indexed", Reply::Double(built / groups)),
    ];
    Ok(map(fields.into_iter().chain(hint)))
}

/// A hint for an index with a prefix that was probably meant as a pattern.
pub fn prefix_hint(definition: &Definition) -> Option<&'static str> {
    definition.prefixes.iter().any(|prefix| prefix.ends_with(b"*")).then_some(
        "a prefix is not a pattern, so its * matches only a literal *: create the index without \
         the *, or without PREFIX for all hashes",
    )
}

fn attribute(attribute: &Attribute, protocol: Protocol) -> Reply {
    let mut pairs = vec![
        ("identifier", Reply::Bulk(attribute.field.clone())),
        ("attribute", Reply::Bulk(attribute.name.clone())),
    ];
    let mut flags = Vec::new();
    match attribute.kind {
        Kind::Numeric => pairs.push(("type", Reply::status("NUMERIC"))),
        Kind::Tag { separator, case_sensitive } => {
            pairs.extend([
                ("type", Reply::status("TAG")),
                ("SEPARATOR", Reply::bulk(vec![separator])),
            ]);
            flags.extend(case_sensitive.then_some("CASESENSITIVE"));
        }
    }
    flags.extend(attribute.sortable.then_some("SORTABLE"));
    flags.extend((!attribute.searchable).then_some("NOINDEX"));
    let flags = flags.into_iter().map(Reply::status);
    if protocol == Protocol::Resp3 {
        pairs.push(("flags", Reply::Array(flags.collect())));
        return map(pairs);
    }
    let words = pairs.into_iter().flat_map(|(name, value)| [Reply::status(name), value]);
    Reply::Array(words.chain(flags).collect())
}
