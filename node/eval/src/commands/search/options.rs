//! Parses `FT.SEARCH`.

use super::query::{self, Query, Test};
use super::words::{Words, error, keyword, quoted, unsupported};
use bytes::Bytes;
use flotilla_model::index::ATTRIBUTES_MAX;
use flotilla_protocol::resp::Reply;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The offset of `LIMIT`, and its count.
const RESULTS_MAX: usize = 1_000_000;
/// Words after `RETURN`.
const RETURNED_MAX: usize = 1024;
/// Words after `PARAMS` and `INKEYS`.
const LISTED_MAX: usize = 1 << 16;

/// A parsed `FT.SEARCH`.
#[derive(Debug, Clone, PartialEq)]
pub struct Search {
    pub(super) index: Bytes,
    pub(super) query: Query,
    /// `INKEYS`.
    pub(super) keys: Option<BTreeSet<Bytes>>,
    pub(super) content: Content,
    pub(super) sort_by: Option<Bytes>,
    pub(super) descending: bool,
    pub(super) offset: usize,
    pub(super) count: usize,
    without_count: bool,
    /// `TIMEOUT`; 0 is none.
    timeout_ms: u64,
    fails_on_timeout: bool,
}

/// What the reply shows of a hash besides its key.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Content {
    Nothing,
    All,
    /// Attributes or fields, each with its name in the reply.
    Fields(Vec<(Bytes, Bytes)>),
}

impl Search {
    /// Parses the arguments after the command's name.
    pub(super) fn parse(args: &[Bytes]) -> Result<Search, Reply> {
        let mut words = Words(args);
        let (index, text) = (words.value("FT.SEARCH")?.clone(), words.value("FT.SEARCH")?);
        let mut search = Search {
            index,
            query: Query::All,
            keys: None,
            content: Content::All,
            sort_by: None,
            descending: false,
            offset: 0,
            count: 10,
            without_count: false,
            timeout_ms: 0,
            // Programs for 0.3.0 may rely on a full reply, whatever their `TIMEOUT`.
            fails_on_timeout: false,
        };
        let (mut parameters, mut filters, mut no_content) = (BTreeMap::new(), Vec::new(), false);
        while let Some(word) = words.pop() {
            match keyword(word).as_str() {
                "NOCONTENT" => no_content = true,
                "PARAMS" => read_parameters(&mut words, &mut parameters)?,
                "FILTER" if filters.len() < ATTRIBUTES_MAX => filters.push(filter(&mut words)?),
                "FILTER" => return Err(error(format!("at most {ATTRIBUTES_MAX} FILTERs"))),
                _ => search.read_option(word, &mut words)?,
            }
        }
        if no_content {
            search.content = Content::Nothing;
        }
        search.query = query::parse(text, &parameters)?;
        if !filters.is_empty() {
            filters.insert(0, search.query);
            search.query = Query::And(filters);
        }
        Ok(search)
    }

    fn read_option(&mut self, word: &Bytes, words: &mut Words<'_>) -> Result<(), Reply> {
        let option = keyword(word);
        match option.as_str() {
            "LIMIT" => {
                self.offset = words.number(&option, RESULTS_MAX)?;
                self.count = words.number(&option, RESULTS_MAX)?;
            }
            "SORTBY" => {
                self.sort_by = Some(words.value(&option)?.clone());
                self.descending = !words.skip("ASC") && words.skip("DESC");
            }
            "RETURN" => self.content = returned(Words(words.list(&option, RETURNED_MAX)?))?,
            "INKEYS" => {
                self.keys = Some(words.list(&option, LISTED_MAX)?.iter().cloned().collect())
            }
            "DIALECT" => {
                if !matches!(&words.value(&option)?[..], [b'1'..=b'4']) {
                    return Err(error("DIALECT needs a number from 1 to 4"));
                }
            }
            "TIMEOUT" => self.timeout_ms = words.number(&option, u32::MAX as usize)? as u64,
            "ON_TIMEOUT" => match keyword(words.value(&option)?).as_str() {
                "FAIL" => self.fails_on_timeout = true,
                "CONTINUE" => self.fails_on_timeout = false,
                _ => return Err(error("ON_TIMEOUT needs FAIL or CONTINUE")),
            },
            "WITHCOUNT" => self.without_count = false,
            "WITHOUTCOUNT" => self.without_count = true,
            // These affect only text fields.
            "VERBATIM" | "NOSTOPWORDS" => {}
            "WITHSCORES" | "WITHPAYLOADS" | "WITHSORTKEYS" | "EXPLAINSCORE" | "GEOFILTER"
            | "INFIELDS" | "SUMMARIZE" | "HIGHLIGHT" | "SLOP" | "INORDER" | "LANGUAGE"
            | "EXPANDER" | "SCORER" | "PAYLOAD" => {
                return Err(unsupported(&option));
            }
            _ => return Err(error(format!("unknown argument {} of FT.SEARCH", quoted(word)))),
        }
        Ok(())
    }

    /// The time after which the search fails with [`Search::timed_out`].
    pub fn time_limit(&self) -> Option<Duration> {
        (self.fails_on_timeout && self.timeout_ms != 0)
            .then(|| Duration::from_millis(self.timeout_ms))
    }

    /// The reply once the time limit has passed.
    pub fn timed_out(&self) -> Reply {
        error(format!("Timeout limit was reached: the search took over {} ms", self.timeout_ms))
    }

    /// Whether the total includes the matches after the page.
    pub(super) fn counts_all(&self) -> bool {
        !self.without_count || self.count == 0
    }

    /// How many of the first matches the reply can depend on.
    pub(super) fn wanted(&self) -> usize {
        if self.count == 0 { 0 } else { self.offset + self.count }
    }
}

fn read_parameters(words: &mut Words<'_>, all: &mut BTreeMap<Bytes, Bytes>) -> Result<(), Reply> {
    let given = words.list("PARAMS", LISTED_MAX)?;
    if !given.len().is_multiple_of(2) {
        return Err(error("PARAMS needs pairs of a name and a value"));
    }
    for [name, value] in given.as_chunks().0 {
        if all.insert(name.clone(), value.clone()).is_some() {
            return Err(error(format!("duplicate parameter {}", quoted(name))));
        }
    }
    Ok(())
}

/// `FILTER field min max`.
fn filter(words: &mut Words<'_>) -> Result<Query, Reply> {
    let name = words.value("FILTER")?.clone();
    let mut bound = || {
        let word = words.value("FILTER")?;
        query::bound(word).ok_or_else(|| error(format!("FILTER: {} is not a number", quoted(word))))
    };
    Ok(Query::Field { name, offset: None, test: Test::Range(bound()?, bound()?) })
}

fn returned(mut words: Words<'_>) -> Result<Content, Reply> {
    let mut fields: Vec<(Bytes, Bytes)> = Vec::new();
    while let Some(field) = words.pop() {
        let field = field.slice(usize::from(field.starts_with(b"@"))..);
        let shown = if words.skip("AS") { words.value("AS")?.clone() } else { field.clone() };
        if fields.iter().all(|(_, other)| *other != shown) {
            fields.push((field, shown));
        }
    }
    Ok(if fields.is_empty() { Content::Nothing } else { Content::Fields(fields) })
}
