//! Parses one record of a cut-off file. Unknown fields are ignored.

use super::key::{Item, digest, entry_name};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use flotilla_base::integer::parse_integer;
use flotilla_base::time::parse_time;
use flotilla_eval::VALUE_BYTES_MAX;
use flotilla_model::types::list::position::created_at;
use flotilla_model::{Amount, Type};
use flotilla_topology::ids::{ClusterId, Incarnation, Origin};
use flotilla_topology::stamp::{Hlc, Stamp};
use serde_json::{Value, json};
use std::fmt;

/// A node refuses a longer key.
const KEY_BYTES_MAX: usize = 64 << 10;
const TEXT: &str = r#"a string or {"base64": ...} within the size limit"#;
const TIME: &str = "a time such as 2026-03-01T14:05:00Z";

/// Text if the bytes are UTF-8, and else `{"base64": ...}`.
pub(super) fn text(bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(_) => json!({ "base64": BASE64_STANDARD.encode(bytes) }),
    }
}

/// A number if the amount is a 64-bit integer, and else a string, which no reader rounds.
pub(super) fn amount_json(amount: Amount) -> Value {
    let text = amount.to_string();
    parse_integer(text.as_bytes()).map_or(Value::String(text), Value::from)
}

/// The survivor's key when the file was saved. It is a string, because jq rounds large numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Base {
    /// It had a write or delete that the cut-off writer had not seen.
    Changed,
    Unchanged {
        /// See `KeyRows::version`.
        version: u128,
        /// The key's last write in either cluster.
        latest: Hlc,
        /// When the survivor's key expires; 0 for never.
        expires_ms: u64,
    },
}

impl fmt::Display for Base {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Base::Changed => write!(out, "changed"),
            Base::Unchanged { version, latest, expires_ms } => {
                write!(out, "{version:x}/{latest}/{expires_ms}")
            }
        }
    }
}

/// Of two records with one timestamp, the later variant takes effect later.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Op {
    Delete,
    Remove,
    Put,
    Increment,
    Expire,
    Persist,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) namespace: String,
    pub(super) key: Bytes,
    pub(super) stamp: Stamp,
    pub(super) op: Op,
    /// `None` in a record about the whole key.
    pub(super) ty: Option<Type>,
    /// The element's name in `Contents`.
    pub(super) name: Bytes,
    /// The fields `value` and `expires`.
    pub(super) item: Item,
    pub(super) amount: Option<Value>,
    /// `None` in a file of release 0.2.0.
    pub(super) base: Option<Base>,
    pub(super) key_expires_ms: u64,
    /// The write had been deleted or had expired when it was saved.
    pub(super) obsolete: bool,
    /// It is known that no client got a success for the write.
    pub(super) unacknowledged: bool,
    /// It is a removal whose tombstone was collected, so its timestamp may be too early.
    pub(super) collected: bool,
    /// It is unknown whether a client made this change, or an expiry or a loss of rows.
    pub(super) ambiguous: bool,
    /// The survivor's log could not show whether the key was deleted there before the save.
    pub(super) unchecked: bool,
    /// The survivor's last timestamp at the save.
    pub(super) saved: Option<Hlc>,
    /// The survivor and its incarnation at the save.
    pub(super) survivor: Option<Origin>,
}

impl Record {
    pub(super) fn parse(line: &[u8]) -> Result<Record, String> {
        let json = serde_json::from_slice(line);
        let fields =
            Fields(json.map_err(|error| format!("invalid JSON at column {}", error.column()))?);
        if !fields.0.is_object() {
            return Err("expected a JSON object".to_owned());
        }
        let op = fields.required("op", "put, increment, remove, delete, expire or persist", op)?;
        let ty = match op {
            Op::Delete | Op::Expire | Op::Persist => None,
            Op::Increment => Some(fields.required("type", "string, hash or zset", |it| {
                type_of(it).filter(|ty| ty.has_counters())
            })?),
            Op::Put | Op::Remove => Some(fields.required("type", "a Redis type", type_of)?),
        };
        let expires_ms = match (op, ty) {
            (Op::Expire, _) => fields.required("expires", TIME, time)?,
            (_, Some(ty)) if ty.has_element_expiry() => {
                fields.optional("expires", TIME, time)?.unwrap_or(0)
            }
            _ => 0,
        };
        let value = fields.value(op, ty)?;
        let obsolete = fields.flag("obsolete")?;
        Ok(Record {
            namespace: fields.required("namespace", "the name of a namespace", namespace)?,
            key: fields
                .required("key", TEXT, |it| bytes(it).filter(|it| it.len() <= KEY_BYTES_MAX))?,
            stamp: fields.required("timestamp", "like 1772442907530.0@1", stamp)?,
            op,
            ty,
            name: fields.name(ty)?,
            obsolete: obsolete || (op == Op::Increment && value.is_empty()),
            unacknowledged: fields.optional("acknowledged", "true or false", Value::as_bool)?
                == Some(false),
            collected: fields.flag("collected")?,
            ambiguous: fields.flag("ambiguous")?,
            unchecked: fields.flag("unchecked")?,
            saved: fields.optional("saved", "like 1772442907530.0", |it| hlc(it.as_str()?))?,
            survivor: fields.optional("survivor", r#"a string like "2.1""#, origin)?,
            item: Item { value, expires_ms },
            amount: fields.optional("amount", "a number", amount)?,
            base: fields.optional("base", "as `flotilla failback` wrote it", base)?,
            key_expires_ms: fields.optional("key_expires", TIME, time)?.unwrap_or(0),
        })
    }

    /// Its id in the journal, which is the same in every file that has the write.
    pub(super) fn id(&self) -> u128 {
        let (time, rest) = (self.stamp.hlc.0.to_be_bytes(), [self.stamp.cluster.0, self.op as u8]);
        digest([self.namespace.as_bytes(), &self.key, &self.name, &time, &rest])
    }

    /// What an increment has lost, if that is known and finite.
    pub(super) fn lost_amount(&self) -> Option<Amount> {
        let amount = self.amount.as_ref()?;
        let text = amount.as_str().map_or_else(|| amount.to_string(), str::to_owned);
        match self.ty? {
            Type::SortedSet => {
                Amount::of_value(Type::SortedSet, &text.parse::<f64>().ok()?.to_be_bytes())
            }
            ty @ (Type::String | Type::Hash | Type::List | Type::Set | Type::Stream) => {
                Amount::of_value(ty, text.as_bytes())
            }
        }
    }

    /// Whether merging it twice would add two elements.
    pub(super) fn appends(&self) -> bool {
        self.op == Op::Put && matches!(self.ty, Some(Type::List | Type::Stream))
    }

    /// When the list element that it puts was created.
    pub(super) fn pushed_at(&self) -> Option<Stamp> {
        let is_push = self.op == Op::Put && self.ty.is_some_and(Type::has_positions);
        created_at(&self.name).filter(|_| is_push)
    }

    /// Equal for the records that one failback saved of one key.
    pub(super) fn key_id(&self) -> u128 {
        let base = self.base.map(|base| base.to_string()).unwrap_or_default();
        digest([self.namespace.as_bytes(), &self.key, base.as_bytes()])
    }
}

struct Fields(Value);

impl Fields {
    fn optional<T>(
        &self,
        name: &str,
        expected: &str,
        read: impl Fn(&Value) -> Option<T>,
    ) -> Result<Option<T>, String> {
        let value = self.0.get(name).filter(|value| !value.is_null());
        value.map(|it| read(it).ok_or_else(|| format!("`{name}` must be {expected}"))).transpose()
    }

    fn required<T>(
        &self,
        name: &str,
        expected: &str,
        read: impl Fn(&Value) -> Option<T>,
    ) -> Result<T, String> {
        self.optional(name, expected, read)?.ok_or_else(|| format!("`{name}` is missing"))
    }

    fn flag(&self, name: &str) -> Result<bool, String> {
        Ok(self.optional(name, "true or false", Value::as_bool)? == Some(true))
    }

    fn name(&self, ty: Option<Type>) -> Result<Bytes, String> {
        let label = ty.and_then(Type::element_label).unwrap_or_default();
        match ty {
            None | Some(Type::String) => Ok(Bytes::new()),
            Some(Type::Hash | Type::Set | Type::SortedSet) => self.required(label, TEXT, bytes),
            Some(Type::List) => self.required(label, "hexadecimal", position),
            Some(Type::Stream) => self.required(label, "a stream ID above 0-0", |id| {
                entry_name(id.as_str()?).filter(|name| name.iter().any(|digit| *digit > b'0'))
            }),
        }
    }

    fn value(&self, op: Op, ty: Option<Type>) -> Result<Vec<Bytes>, String> {
        Ok(match (op, ty) {
            (Op::Put, Some(Type::Set)) => Vec::new(),
            (Op::Put, Some(Type::Stream)) => {
                self.required("value", "fields and values", |all| {
                    let all = all.as_array().filter(|all| !all.is_empty() && all.len() % 2 == 0)?;
                    all.iter().map(bytes).collect()
                })?
            }
            // The counter was removed afterwards.
            (Op::Increment, _) if self.0.get("value") == Some(&Value::Null) => Vec::new(),
            (Op::Put | Op::Increment, Some(Type::SortedSet)) => {
                vec![self.required("value", "a score", score)?]
            }
            (Op::Put, Some(Type::String | Type::Hash | Type::List)) | (Op::Increment, _) => {
                vec![self.required("value", TEXT, bytes)?]
            }
            (Op::Put, None) | (Op::Delete | Op::Remove | Op::Expire | Op::Persist, _) => Vec::new(),
        })
    }
}

fn op(value: &Value) -> Option<Op> {
    Some(match value.as_str()? {
        "delete" => Op::Delete,
        "remove" => Op::Remove,
        "put" => Op::Put,
        "increment" => Op::Increment,
        "expire" => Op::Expire,
        "persist" => Op::Persist,
        _ => return None,
    })
}

fn type_of(value: &Value) -> Option<Type> {
    Type::all().find(|ty| value == ty.name())
}

fn namespace(value: &Value) -> Option<String> {
    let is_name = |name: &&str| !name.is_empty() && name.bytes().all(|it| it.is_ascii_graphic());
    value.as_str().filter(is_name).map(str::to_owned)
}

fn bytes(value: &Value) -> Option<Bytes> {
    let bytes = match value.as_str() {
        Some(text) => text.as_bytes().to_vec(),
        None => BASE64_STANDARD.decode(value.get("base64")?.as_str()?).ok()?,
    };
    (bytes.len() <= VALUE_BYTES_MAX).then(|| bytes.into())
}

fn position(value: &Value) -> Option<Bytes> {
    let hex = value.as_str().filter(|hex| !hex.is_empty())?;
    let byte = |at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok();
    (0..hex.len()).step_by(2).map(byte).collect()
}

fn score(value: &Value) -> Option<Bytes> {
    let score: f64 = value.as_str()?.parse().ok()?;
    (!score.is_nan()).then(|| score.to_string().into())
}

fn amount(value: &Value) -> Option<Value> {
    (value.is_number() || score(value).is_some()).then(|| value.clone())
}

/// Also reads what `format_time` writes after the year 9999: a signed year, or milliseconds.
fn time(value: &Value) -> Option<u64> {
    let text = value.as_str()?;
    let date = || Some(text.parse::<chrono::DateTime<chrono::Utc>>().ok()?.timestamp_millis());
    let other = || i64::try_from(parse_time(text).ok()?).ok();
    let ms = parse_integer(text.as_bytes()).or_else(date).or_else(other)?;
    Some(u64::try_from(ms).ok()?.max(1))
}

fn hlc(text: &str) -> Option<Hlc> {
    let (ms, counter) = text.split_once('.')?;
    let (ms, counter): (u64, u16) = (ms.parse().ok()?, counter.parse().ok()?);
    Some(Hlc(Hlc::from_ms(ms).0 | u64::from(counter))).filter(|hlc| hlc.ms() == ms)
}

pub(super) fn stamp(value: &Value) -> Option<Stamp> {
    let (time, cluster) = value.as_str()?.split_once('@')?;
    Some(Stamp { hlc: hlc(time)?, cluster: ClusterId(cluster.parse().ok()?) })
}

fn origin(value: &Value) -> Option<Origin> {
    let (cluster, incarnation) = value.as_str()?.split_once('.')?;
    let incarnation = Incarnation(incarnation.parse().ok()?);
    Some(Origin { cluster: ClusterId(cluster.parse().ok()?), incarnation })
}

fn base(value: &Value) -> Option<Base> {
    match value.as_str()?.splitn(3, '/').collect::<Vec<_>>()[..] {
        ["changed"] => Some(Base::Changed),
        [version, latest, expires_ms] => Some(Base::Unchanged {
            version: u128::from_str_radix(version, 16).ok()?,
            latest: hlc(latest)?,
            expires_ms: expires_ms.parse().ok()?,
        }),
        _ => None,
    }
}

/// A valid record of each shape.
#[cfg(any(test, feature = "lab"))]
pub(super) fn samples() -> Vec<Bytes> {
    let samples = [
        r#""delete","base":"changed","saved":"9.0","survivor":"2.1""#,
        r#""persist","obsolete":true,"acknowledged":false"#,
        r#""expire","expires":"+12026-03-01T14:05:00.000Z""#,
        r#""put","type":"string","value":{"base64":"gA=="},"key_expires":"9000000000000000""#,
        r#""increment","type":"hash","field":"f","value":"107","amount":7,"base":"a1/5.0/0""#,
        r#""put","type":"hash","field":"f","value":"v","expires":"2026-03-01T14:05:00Z""#,
        r#""remove","type":"set","member":"m""#,
        r#""put","type":"zset","member":"m","value":"-inf""#,
        r#""put","type":"list","position":"80ff","value":"v""#,
        r#""put","type":"stream","id":"7-1","value":["f","v"]"#,
    ];
    let line = |rest| format!(r#"{{"namespace":"n","key":"k","timestamp":"5.0@1","op":{rest}}}"#);
    samples.map(|rest| line(rest).into()).into()
}

/// The target of `flotilla fuzz`.
#[cfg(feature = "lab")]
pub fn fuzz_target() -> flotilla_base::fuzz::Target {
    flotilla_base::fuzz::Target::of_bytes("cut-off-record", samples(), |line| {
        let invalid = flotilla_base::codec::DecodeError { expected: "a cut-off record", offset: 0 };
        Record::parse(line).map(|_| line.clone()).map_err(|_| invalid)
    })
}
