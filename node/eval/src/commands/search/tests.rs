//! Tests of the parsers. `crate::tests::search` executes commands.

use super::Request;
use super::fuzz::{normalize, render};
use super::query::{Query, Tag, Test};
use bytes::Bytes;
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use std::ops::Bound;

fn refusal(words: Vec<&str>) -> String {
    let args = words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
    let command = Command::parse(args).map_err(|error| error.reply());
    match command.and_then(|command| Request::parse(&command)) {
        Err(Reply::Error(line)) => String::from_utf8_lossy(&line).into_owned(),
        other => panic!("{words:?} is not refused: {other:?}"),
    }
}

#[test]
fn queries_mean_what_their_plain_form_does() {
    for (text, plain) in [
        ("@a:{x} @b:{y} | @c:{z}", "(@a:{x} @b:{y}) | @c:{z}"),
        ("-@a:{x} @b:{y}", "(-@a:{x}) @b:{y}"),
        ("( @a : { x y | z } )", r#"@a:{"x y"|'z'}"#),
        (r"@a:{x\-y\@z}", "@a:{x-y@z}"),
        ("@a:{$t} @n:[-$n ($n]", r"@a:{a \| b} @n:[-1.5 (1.5]"),
        ("@n>1 @n>=2 @n<3 @n<=4", "@n:[(1 inf] @n:[2 +inf] @n:[-inf (3] @n:[-inf, 4]"),
        ("@n==1 @n!=2 @n:[3]", "@n:[1 1] -@n:[2 2] @n:[3 3]"),
    ] {
        let normal = normalize(text.as_bytes()).unwrap_or_else(|| panic!("{text} is refused"));
        assert_eq!(Some(normal), normalize(plain.as_bytes()), "{text}");
    }
    assert_ne!(normalize(br"@a:{x\*}"), normalize(b"@a:{x*}"));
}

#[test]
fn a_bad_query_is_refused_with_its_position() {
    let (deep, wide) = ("(".repeat(100_000), "* ".repeat(5000));
    let long = format!("@a:{{{}}}", "x".repeat(5000));
    for (text, offset, reason) in [
        ("", 0, "expected a condition"),
        ("@a:{x", 5, "near the end: expected '}'"),
        ("@a:{x||y}", 6, "expected a tag"),
        ("@a:{\"x}", 4, "the quote is not closed"),
        ("@a:{x} )", 7, "closes nothing"),
        ("(@a:{x}", 7, "expected ')'"),
        ("@a:{x} |", 8, "expected a condition"),
        ("@:{x}", 1, "expected a field name"),
        ("@a {x}", 3, "expected ':'"),
        ("@n:[1 x]", 6, "near 'x]': expected a number"),
        ("@n:[nan 1]", 4, "expected a number"),
        ("@n:[1 2", 7, "expected ']'"),
        ("@n:[1 $max]", 6, "no parameter 'max'"),
        ("@a:{x} hello", 7, "full-text search is not supported"),
        ("@a:hello", 3, "full-text search is not supported"),
        ("*=>[KNN 3 @v $b]", 1, "vector search (KNN) is not supported"),
        ("@v:[VECTOR_RANGE 1 $b]", 4, "vector search is not supported"),
        ("@g:[1 2 3 km]", 8, "a geo query"),
        ("@g:[WITHIN $shape]", 4, "a geo query is not supported"),
        ("@a:{*x}", 4, "suffix or infix matching is not supported"),
        ("ismissing(@a)", 0, "ismissing is not supported"),
        (&deep, 33, "32 levels"),
        (&wide, 8192, "4096 conditions"),
        (&long, 4, "4096 bytes"),
    ] {
        let error = refusal(vec!["FT.SEARCH", "i", text]);
        let start = format!("ERR Syntax error at offset {offset} near ");
        assert!(error.starts_with(&start) && error.contains(reason), "{reason}: {error}");
    }
}

#[test]
fn unsupported_features_and_bad_arguments_are_refused_by_name() {
    for (line, reason) in [
        ("FT.CREATE i ON JSON SCHEMA $.a TAG", "ON JSON is not supported"),
        ("FT.CREATE i SCHEMA a TAG b TEXT WEIGHT 1", "TEXT is not supported"),
        ("FT.CREATE i SCHEMA v VECTOR FLAT 0", "VECTOR is not supported"),
        ("FT.CREATE i SCHEMA g GEO", "GEO is not supported"),
        ("FT.CREATE i FILTER x SCHEMA a TAG", "FILTER is not supported"),
        ("FT.CREATE i TEMPORARY 5 SCHEMA a TAG", "TEMPORARY is not supported"),
        ("FT.CREATE i SKIPINITIALSCAN SCHEMA a TAG", "SKIPINITIALSCAN is not supported"),
        ("FT.CREATE i SCHEMA a TAG INDEXMISSING", "INDEXMISSING is not supported"),
        ("FT.CREATE i SCHEMA a TAG SEPARATOR ab", "SEPARATOR needs a single byte"),
        ("FT.CREATE i SCHEMA a TAG b AS a NUMERIC", "duplicate field 'a'"),
        ("FT.CREATE i SCHEMA a", "field 'a' needs the type"),
        ("FT.CREATE i SCHEMA", "at least one field"),
        ("FT.CREATE i PREFIX 3 a b", "fewer than 3 arguments"),
        ("FT.CREATE i SOON SCHEMA a TAG", "unknown argument 'SOON'"),
        ("FT.SEARCH i * WITHSCORES", "WITHSCORES is not supported"),
        ("FT.SEARCH i * GEOFILTER g 1 2 3 km", "GEOFILTER is not supported"),
        ("FT.SEARCH i * HIGHLIGHT", "HIGHLIGHT is not supported"),
        ("FT.SEARCH i * LIMIT -1 1", "LIMIT needs a number from 0 to 1000000, not '-1'"),
        ("FT.SEARCH i * LIMIT 0", "LIMIT lacks an argument"),
        ("FT.SEARCH i * PARAMS 1 a", "pairs"),
        ("FT.SEARCH i * DIALECT 9", "from 1 to 4"),
        ("FT.SEARCH i * ON_TIMEOUT RETURN", "ON_TIMEOUT needs FAIL or CONTINUE"),
        ("FT.DROPINDEX i KEEP", "unknown argument 'KEEP'"),
        ("FT.AGGREGATE i *", "'FT.AGGREGATE': it is not supported"),
        ("ft.alter i SCHEMA ADD b TAG", "'ft.alter': it is not supported"),
    ] {
        let error = refusal(line.split(' ').collect());
        assert!(error.starts_with("ERR ") && error.contains(reason), "{line}: {error}");
    }
}

fn queries() -> impl Strategy<Value = Query> {
    let word = || vec(any::<u8>(), 1..4).prop_map(Bytes::from);
    let trimmed = word().prop_filter("tags are trimmed", |it| it.trim_ascii().len() == it.len());
    let tag = (trimmed, any::<bool>()).prop_map(|(text, is_prefix)| Tag { text, is_prefix });
    let bound = || {
        let number = prop_oneof![-1e9..1e9, Just(f64::INFINITY), Just(f64::NEG_INFINITY)];
        (number, any::<bool>()).prop_map(|(number, is_open)| match is_open {
            true => Bound::Excluded(number),
            false => Bound::Included(number),
        })
    };
    let test = prop_oneof![
        vec(tag, 1..4).prop_map(Test::Tags),
        (bound(), bound()).prop_map(|(min, max)| Test::Range(min, max)),
    ];
    let field = (word(), test).prop_map(|(name, test)| Query::Field { name, offset: None, test });
    prop_oneof![Just(Query::All), field].prop_recursive(5, 24, 3, |inner| {
        prop_oneof![
            vec(inner.clone(), 2..4).prop_map(Query::And),
            vec(inner.clone(), 2..4).prop_map(Query::Or),
            inner.prop_map(|query| Query::Not(Box::new(query))),
        ]
    })
}

const TOKENS: &[&str] = &[
    "@a", ":", "{", "}", "[", "]", "(", ")", "|", "-", "*", " ", "1", "x", "$n", "$t", "\\", "\"",
    "=", ">", "!", "@a:{x}", "@n:[1 2]", "é",
];

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_rendered_query_parses_to_itself(query in queries()) {
        let text = render(&query);
        prop_assert_eq!(normalize(&text), Some(text));
    }

    #[test]
    fn any_text_is_a_query_or_an_error_within_it(
        tokens in vec(proptest::sample::select(TOKENS), 0..10),
    ) {
        let text = tokens.concat();
        match normalize(text.as_bytes()) {
            Some(normal) => prop_assert_eq!(normalize(&normal), Some(normal)),
            None => {
                let error = refusal(vec!["FT.SEARCH", "i", &text]);
                let offset: usize = error.split(' ').nth(5).unwrap().parse().unwrap();
                prop_assert!(offset <= text.len(), "{}", error);
            }
        }
    }
}
