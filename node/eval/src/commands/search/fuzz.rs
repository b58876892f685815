//! Fuzz targets for queries, for the arguments of `FT.*` commands and for the catalog.

use super::query::{self, Query, Test};
use std::collections::BTreeMap;
use std::ops::Bound;

/// A query as text that parses to the same query.
pub(super) fn render(query: &Query) -> Vec<u8> {
    let escaped = |text: &[u8]| text.iter().flat_map(|byte| [b'\\', *byte]).collect::<Vec<u8>>();
    let operand = |query: &Query| match query {
        Query::And(_) | Query::Or(_) => [&b"("[..], &render(query), b")"].concat(),
        _ => render(query),
    };
    let branch = |query: &Query| match query {
        Query::And(_) => render(query),
        _ => operand(query),
    };
    let bound = |bound: &Bound<f64>| match bound {
        Bound::Included(number) => format!("{number:e}"),
        Bound::Excluded(number) => format!("({number:e}"),
        Bound::Unbounded => unreachable!("the parser writes an infinity instead"),
    };
    match query {
        Query::All => b"*".to_vec(),
        Query::And(all) => all.iter().map(operand).collect::<Vec<_>>().join(&b' '),
        Query::Or(any) => any.iter().map(branch).collect::<Vec<_>>().join(&b'|'),
        Query::Not(query) => [&b"-"[..], &operand(query)].concat(),
        Query::Field { name, test, .. } => {
            let test = match test {
                Test::Range(min, max) => format!("[{} {}]", bound(min), bound(max)).into_bytes(),
                Test::Tags(tags) => {
                    let star = |is_prefix| if is_prefix { &b"*"[..] } else { b"" };
                    let tags =
                        tags.iter().map(|it| [&escaped(&it.text), star(it.is_prefix)].concat());
                    [&b"{"[..], &tags.collect::<Vec<_>>().join(&b'|'), b"}"].concat()
                }
            };
            [&b"@"[..], &escaped(name), b":", &test].concat()
        }
    }
}

/// Parses a query with the parameters `n` and `t`, and renders it again.
pub(super) fn normalize(text: &[u8]) -> Option<Vec<u8>> {
    let parameters = BTreeMap::from([("n".into(), "1.5".into()), ("t".into(), "a | b".into())]);
    query::parse(text, &parameters).ok().map(|query| render(&query))
}

/// The fuzz targets of the `FT.*` commands.
#[cfg(feature = "lab")]
pub fn targets() -> [flotilla_base::fuzz::Target; 3] {
    use super::Request;
    use bytes::Bytes;
    use flotilla_base::codec::DecodeError;
    use flotilla_base::fuzz::Target;
    use flotilla_model::index::{Catalog, Index};
    use flotilla_protocol::command::Command;

    const REFUSED: DecodeError = DecodeError { expected: "valid syntax", offset: 0 };
    const CREATE: &str = "FT.CREATE i ON HASH PREFIX 2 a: b: SCORE 1.0 STOPWORDS 1 x SCHEMA f AS g \
                          TAG SEPARATOR ; CASESENSITIVE SORTABLE UNF n NUMERIC NOINDEX";
    let request = |line: &Bytes| {
        let words = line.split(|byte| *byte == b' ').map(|word| line.slice_ref(word)).collect();
        Request::parse(&Command::parse(words).map_err(|_| REFUSED)?).map_err(|_| REFUSED)
    };
    let commands = [
        CREATE,
        "FT.SEARCH i @g:{$t} NOCONTENT FILTER n (1 +inf INKEYS 1 k RETURN 3 g AS h TIMEOUT 5 \
         SORTBY n DESC LIMIT 1 2 PARAMS 2 t x DIALECT 2 WITHOUTCOUNT ON_TIMEOUT FAIL",
        "FT.DROPINDEX i DD",
    ];
    let queries = [
        "*",
        r#"@a:{x | y z | "q\"r" | 'p'* | $t | u\-v*} -@n:[(1 +inf]"#,
        r"(@n>=-$n @n<2e3 | @m!=0) -(@a\.b:{é} | @n:[5]) @n==.5 @n:[-inf, ($n]",
    ];
    let Ok(Request::Create(definition)) = request(&CREATE.into()) else { panic!("{CREATE}") };
    let catalog = Catalog { revision: 300, indexes: vec![Index { id: 1, definition }] };
    [
        Target::of_bytes("query of FT.SEARCH", queries.map(Bytes::from).to_vec(), |text| {
            let normal = normalize(text).ok_or(REFUSED)?;
            assert_eq!(normalize(&normal).as_ref(), Some(&normal), "it parses to the same query");
            Ok(text.clone())
        }),
        Target::of_bytes("FT command", commands.map(Bytes::from).to_vec(), move |line| {
            request(line).map(|_| line.clone())
        }),
        Target::new("index catalog", vec![catalog], Catalog::decode, Catalog::encode),
    ]
}
