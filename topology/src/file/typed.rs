//! The counterparts of [`crate::lenient`] for values that keep their position in the file.

use crate::lenient;
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use std::collections::BTreeMap;
use std::fmt;
use toml::{Spanned, Value};

/// An integer, which may be in quotes.
pub(super) fn integer<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<Spanned<i64>>, D::Error> {
    as_integer(&Spanned::deserialize(from)?).map(Some)
}

/// A table of [`integer`]s.
pub(super) fn integers<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<BTreeMap<String, Spanned<i64>>, D::Error> {
    let table = BTreeMap::<String, Spanned<Value>>::deserialize(from)?;
    table.into_iter().map(|(key, value)| Ok((key, as_integer(&value)?))).collect()
}

fn as_integer<E: Error>(value: &Spanned<Value>) -> Result<Spanned<i64>, E> {
    let number = match value.get_ref() {
        Value::Integer(number) => *number,
        other => lenient::number(other.clone()).map_err(|error| E::custom(error.message()))?,
    };
    Ok(Spanned::new(value.span(), number))
}

/// A string, or a number as text, so that validation can explain a missing unit.
pub(super) fn text<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<Spanned<String>>, D::Error> {
    let value = Spanned::<Value>::deserialize(from)?;
    let text = match value.get_ref() {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    Ok(Some(Spanned::new(value.span(), text)))
}

/// A name, which may consist of digits.
pub(super) fn name<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<Spanned<String>>, D::Error> {
    let value = Spanned::<Value>::deserialize(from)?;
    let name: String = lenient::name(value.get_ref().clone())
        .map_err(|error| D::Error::custom(error.message()))?;
    Ok(Some(Spanned::new(value.span(), name)))
}

/// An array of strings, or one string with commas.
pub(super) fn list<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Spanned<String>>, D::Error> {
    let list = Spanned::<List>::deserialize(from)?;
    let span = list.span();
    Ok(match list.into_inner() {
        List::Array(items) => items,
        List::Text(text) => {
            let item = |item: &str| Spanned::new(span.clone(), item.to_owned());
            lenient::split_list(&text).map(item).collect()
        }
    })
}

/// An untagged enum would lose the positions of the items.
enum List {
    Array(Vec<Spanned<String>>),
    Text(String),
}

impl<'de> Deserialize<'de> for List {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<List, D::Error> {
        from.deserialize_any(ListVisitor)
    }
}

struct ListVisitor;

impl<'de> Visitor<'de> for ListVisitor {
    type Value = List;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a sequence")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<List, E> {
        Ok(List::Text(text.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<List, A::Error> {
        let all = std::iter::from_fn(|| items.next_element().transpose());
        all.collect::<Result<_, _>>().map(List::Array)
    }
}

#[cfg(test)]
mod tests {
    use crate::Topology;

    #[test]
    fn a_file_as_people_type_it_means_the_same_as_the_strict_one() {
        let file = |[mode, latency, between, rtt, id, datacenters, pd]: [&str; 7]| {
            let text = format!(
                "mode = {mode}\nwants.write_latency = {latency}\n\
                 datacenter = [{{ name = 'a' }}, {{ name = 'b' }}]\n\
                 [[rtt]]\nbetween = {between}\nrtt = {rtt}\n\
                 [[cluster]]\nname = 'c'\nid = {id}\ndatacenters = {datacenters}\npd = {pd}\n"
            );
            Topology::parse(&text)
        };
        let strict = ["'stretched'", "'60m'", "['a', 'b']", "'2ms'", "1", "['a', 'b']", "['h:1']"];
        let typed = ["' STRETCHED'", "'1h'", "'a, b'", "'2 MS'", "'1'", "'a,b'", "'h:1'"];
        assert_eq!(file(typed).unwrap(), file(strict).unwrap());
        let mut bare = strict;
        bare[3] = "2";
        let problems = file(bare).unwrap_err().to_string();
        assert!(problems.contains("line 6") && problems.contains("not a duration"), "{problems}");
    }
}
