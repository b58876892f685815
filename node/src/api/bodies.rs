//! The JSON bodies of requests. Unknown fields are refused, because a misspelt `else_then` would
//! silently change a transaction.

use super::data::Data;
use super::failure::Failure;
use crate::kv::{Compare, Condition, Txn, Write};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// How long a join or a leave waits by default, and at most.
const WAIT_MS: u64 = 30_000;
const WAIT_MS_MAX: u64 = 600_000;

pub(super) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    // The parser would also take the fields of a struct from an array.
    if !body.trim_ascii_start().starts_with(b"{") {
        return Err(Failure::invalid("invalid JSON body: it must be an object"));
    }
    serde_json::from_slice(body).map_err(|e| Failure::invalid(&format!("invalid JSON body: {e}")))
}

/// The body of `/set` and `/getset`.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SetBody {
    pub(super) key: Data,
    pub(super) value: Data,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DeleteBody {
    pub(super) key: Data,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct BatchBody {
    operations: Vec<WriteItem>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TxnBody {
    conditions: Vec<ConditionItem>,
    if_then: Vec<WriteItem>,
    #[serde(default)]
    else_then: Vec<WriteItem>,
    #[serde(default)]
    return_previous: bool,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct WriteItem {
    op: WriteOp,
    key: Data,
    value: Option<Data>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum WriteOp {
    Set,
    Delete,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ConditionItem {
    key: Data,
    op: CompareOp,
    value: Option<Data>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum CompareOp {
    Exists,
    NotExists,
    Equal,
    NotEqual,
    Greater,
    Less,
    GreaterEqual,
    LessEqual,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct JoinBody {
    #[serde(deserialize_with = "node_name")]
    pub(super) node_id: String,
    pub(super) endpoint: Option<String>,
    pub(super) wait_ms: Option<u64>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct LeaveBody {
    #[serde(deserialize_with = "node_name")]
    pub(super) node_id: String,
    pub(super) wait_ms: Option<u64>,
}

/// A node's name. Rockraft's ids are numbers, so a number stands for the name with its digits.
fn node_name<'de, D: serde::Deserializer<'de>>(input: D) -> Result<String, D::Error> {
    struct Name;

    impl serde::de::Visitor<'_> for Name {
        type Value = String;

        fn expecting(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            out.write_str("the name of a node")
        }

        fn visit_str<E>(self, name: &str) -> Result<String, E> {
            Ok(name.to_owned())
        }

        fn visit_u64<E>(self, number: u64) -> Result<String, E> {
            Ok(number.to_string())
        }
    }

    input.deserialize_any(Name)
}

pub(super) fn wait_of(wait_ms: Option<u64>) -> Result<Duration, Failure> {
    match wait_ms.unwrap_or(WAIT_MS) {
        ms @ ..=WAIT_MS_MAX => Ok(Duration::from_millis(ms)),
        _ => Err(Failure::invalid(&format!("`wait_ms` must be 0 to {WAIT_MS_MAX}"))),
    }
}

impl BatchBody {
    pub(super) fn into_writes(self) -> Result<Vec<Write>, Failure> {
        writes_of("operations", self.operations)
    }
}

impl TxnBody {
    pub(super) fn into_txn(self) -> Result<Txn, Failure> {
        let conditions = self.conditions.into_iter().enumerate().map(|(index, item)| {
            // Clients with one type for all conditions may send an empty value.
            let has_value = item.value.as_ref().is_some_and(|it| !it.0.is_empty());
            let value = || item.value.map(|it| it.0).ok_or_else(|| no_value("conditions", index));
            let compare = match item.op {
                CompareOp::Exists | CompareOp::NotExists if has_value => {
                    return Err(Failure::invalid(&format!(
                        "conditions[{index}]: `exists` and `not_exists` take no `value`: remove it"
                    )));
                }
                CompareOp::Exists => Compare::Exists,
                CompareOp::NotExists => Compare::NotExists,
                CompareOp::Equal => Compare::Equal(value()?),
                CompareOp::NotEqual => Compare::NotEqual(value()?),
                CompareOp::Greater => Compare::Greater(value()?),
                CompareOp::Less => Compare::Less(value()?),
                CompareOp::GreaterEqual => Compare::GreaterEqual(value()?),
                CompareOp::LessEqual => Compare::LessEqual(value()?),
            };
            Ok(Condition { key: item.key.0, compare })
        });
        Ok(Txn {
            conditions: conditions.collect::<Result<_, Failure>>()?,
            if_then: writes_of("if_then", self.if_then)?,
            else_then: writes_of("else_then", self.else_then)?,
            return_previous: self.return_previous,
        })
    }
}

fn writes_of(list: &str, items: Vec<WriteItem>) -> Result<Vec<Write>, Failure> {
    let write = |(index, item): (usize, WriteItem)| match (item.op, item.value) {
        (WriteOp::Set, Some(value)) => Ok(Write::Set { key: item.key.0, value: value.0 }),
        (WriteOp::Set, None) => Err(no_value(list, index)),
        (WriteOp::Delete, _) => Ok(Write::Delete { key: item.key.0 }),
    };
    items.into_iter().enumerate().map(write).collect()
}

fn no_value(list: &str, index: usize) -> Failure {
    Failure::invalid(&format!("`{list}[{index}]` needs a `value` for its `op`"))
}
