//! Validates namespaces by the rules of PD, so that a wrong entry fails before anything is created.

use super::super::namespace::{Failover, Namespace};
use super::super::raw::{At, RawFile, RawNamespace};
use super::Checker;
use crate::api::MaxSize;
use crate::database::{database_number, expand_name};
use crate::lenient;
use crate::policy::PublishScope;
use crate::units::parse_duration;
use std::collections::BTreeMap;
use toml::{Spanned, Value};

const NAMESPACES_MAX: usize = 256;
const PARTITIONS_MAX: u16 = 1_024;
/// With fewer, the loss of the home leaves no majority.
const VOTERS_MIN: usize = 3;

/// Each namespace, with the line of its home if it has one.
pub(super) fn namespaces(checker: &mut Checker<'_>, raw: &RawFile) -> Vec<At<Namespace>> {
    let message = format!("there are more than {NAMESPACES_MAX} namespaces");
    checker.refuse(raw.namespaces.get(NAMESPACES_MAX), &message, "use fewer");
    let (mut seen, mut all) = (BTreeMap::new(), Vec::new());
    for table in &raw.namespaces {
        let At { line, value: entry } = checker.lines.locate(table);
        let name = name(checker, &mut seen, line, entry);
        let partitions =
            checker.number("partitions", entry.partitions.as_ref(), (1, PARTITIONS_MAX));
        let colocated = checker.parsed("colocated", entry.colocated.as_ref(), flag);
        if colocated == Some(true) && partitions.is_some_and(|count| count > 1) {
            let message = "a colocated namespace has one partition";
            checker.refuse(entry.colocated.as_ref(), message, "delete colocated or partitions");
        }
        let synced = checker.parsed("synced", entry.synced.as_ref(), flag);
        if synced == Some(false) {
            let message = "only a synced namespace has a home";
            checker.refuse(entry.home.as_ref(), message, "delete home or synced");
        }
        let value = Namespace {
            name: name.unwrap_or_default(),
            partitions: partitions.map(u32::from),
            synced: synced.unwrap_or(raw.clusters.len() > 1),
            colocated,
            publish: checker.parsed("publish", entry.publish.as_ref(), scope),
            max_size: checker.parsed("max_size", entry.max_size.as_ref(), MaxSize::parse),
            home: home(checker, raw, entry),
            failover: failover(checker, raw, entry),
        };
        let line = entry.home.as_ref().map_or(line, |home| checker.lines.locate(home).line);
        all.push(At { line, value });
    }
    all
}

fn name(
    checker: &mut Checker<'_>,
    seen: &mut BTreeMap<String, usize>,
    table: usize,
    entry: &RawNamespace,
) -> Option<String> {
    let At { line, value } = checker.name("namespace", table, entry.name.as_ref())?;
    checker.unique("namespace", seen, value.clone(), line);
    if !expand_name(&value, |name| database_number(name).is_some()).contains(&value) {
        let message = format!("namespace name {value:?} stands for databases in commands");
        let remedy = "declare each database by itself, as \"default\" or \"1\" to \"15\"";
        checker.problem(line, message, remedy);
    }
    Some(value)
}

fn home(checker: &mut Checker<'_>, raw: &RawFile, entry: &RawNamespace) -> Option<String> {
    let home = checker.lines.locate(entry.home.as_ref()?);
    if raw.clusters.len() < 2 {
        let remedy = "list the clusters, or delete home: a sole cluster accepts all writes";
        checker.problem(home.line, "a home needs at least two clusters".to_owned(), remedy);
        return None;
    }
    let names = raw.clusters.iter().filter_map(|cluster| cluster.get_ref().name.as_ref());
    let names = Vec::from_iter(names.map(|name| name.get_ref().as_str()));
    checker.known("cluster", &home, &names).then(|| home.value.clone())
}

fn failover(checker: &mut Checker<'_>, raw: &RawFile, entry: &RawNamespace) -> Option<Failover> {
    let before = checker.problems.len();
    let (given, max_loss) = (entry.failover.as_ref(), entry.max_loss.as_ref());
    let (strict, alone_after) = (entry.strict.as_ref(), entry.alone_after.as_ref());
    let waits = entry.wait_regions.as_ref();
    let mut policy = Failover {
        automatic: checker.parsed("failover", given, is_automatic).unwrap_or_default(),
        max_loss_ms: checker.parsed("max_loss", max_loss, |it| ms(it, Failover::MAX_LOSS_MIN_MS)),
        wait_regions: checker.number("wait_regions", waits, (0, 1)).map(|it| u8::from(it == 1)),
        strict: checker.parsed("strict", strict, flag),
        alone_after_ms: checker
            .parsed("alone_after", alone_after, |it| ms(it, Failover::ALONE_AFTER_MIN_MS)),
    };
    if checker.problems.len() > before {
        return None;
    }
    if entry.home.is_none() {
        checker.refuse(given, "failover needs a home", "add home = \"CLUSTER\"");
    } else if policy.automatic && raw.clusters.len() + raw.witnesses.len() < VOTERS_MIN {
        let message = format!("automatic failover needs {VOTERS_MIN} voters");
        checker.refuse(given, &message, "add a [[witness]] or a cluster");
    }
    let is_strict = policy.strict == Some(true);
    if !policy.automatic {
        let message = "this option needs automatic failover";
        let remedy = "write failover = \"automatic\", or delete it";
        checker.refuse(waits, message, remedy);
        for option in [max_loss, strict, alone_after] {
            checker.refuse(option, message, remedy);
        }
    } else if policy.wait_regions != Some(1) {
        let option = alone_after.or(strict.filter(|_| is_strict));
        checker.refuse(option, "this option needs a home that waits", "write wait_regions = 1");
    } else if is_strict {
        checker.refuse(alone_after, "strict and alone_after exclude each other", "delete one");
    }
    // `--no-strict` would also turn `--alone-after` off.
    if alone_after.is_some() {
        policy.strict = None;
    }
    given.and(Some(policy))
}

fn flag(text: &str) -> Result<bool, String> {
    lenient::flag(Value::from(text)).map_err(|_| "write true or false".to_owned())
}

fn scope(text: &str) -> Result<PublishScope, String> {
    lenient::word(Value::from(text)).map_err(|_| "write \"local\" or \"mesh\"".to_owned())
}

fn is_automatic(text: &str) -> Result<bool, String> {
    match text.trim().to_ascii_lowercase().as_str() {
        "automatic" | "auto" => Ok(true),
        "manual" => Ok(false),
        _ => Err("write \"automatic\" or \"manual\"".to_owned()),
    }
}

fn ms(text: &str, min_ms: u64) -> Result<u64, String> {
    let ms = parse_duration(text).map_err(|error| error.to_string())?.as_millis() as u64;
    if ms < min_ms { Err(format!("use at least {}s", min_ms / 1000)) } else { Ok(ms) }
}

impl Checker<'_> {
    /// The value of a key, if it is given and valid. The error of `parse` is the remedy.
    fn parsed<T>(
        &mut self,
        key: &str,
        given: Option<&Spanned<String>>,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Option<T> {
        let At { line, value } = self.lines.locate(given?);
        match parse(value) {
            Ok(parsed) => Some(parsed),
            Err(remedy) => {
                self.problem(line, format!("{key} cannot be {value:?}"), remedy);
                None
            }
        }
    }

    /// A problem on the line of a value, if that is given.
    fn refuse<T>(&mut self, given: Option<&Spanned<T>>, message: &str, remedy: &str) {
        if let Some(given) = given {
            self.problem(self.lines.locate(given).line, message.to_owned(), remedy);
        }
    }
}
