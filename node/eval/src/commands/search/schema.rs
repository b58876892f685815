//! Parses `FT.CREATE`.

use super::words::{Words, error, keyword, quoted, unsupported};
use bytes::Bytes;
use flotilla_model::index::{
    ATTRIBUTES_MAX, Attribute, Definition, Kind, NAME_BYTES_MAX, PREFIXES_MAX, term,
};
use flotilla_protocol::resp::Reply;

const STOPWORDS_MAX: usize = 1 << 16;

/// Parses the arguments after the command's name.
pub(super) fn parse(args: &[Bytes]) -> Result<Definition, Reply> {
    let mut words = Words(args);
    let name = bounded(words.value("FT.CREATE")?, "index name")?;
    let mut prefixes = options(&mut words)?;
    if prefixes.is_empty() {
        prefixes.push(Bytes::new());
    }
    let mut attributes: Vec<Attribute> = Vec::new();
    while let Some(field) = words.pop() {
        let attribute = attribute(field, &mut words)?;
        if attributes.iter().any(|other| other.name == attribute.name) {
            return Err(error(format!("duplicate field {} in SCHEMA", quoted(&attribute.name))));
        }
        if attributes.len() == ATTRIBUTES_MAX {
            return Err(error(format!("SCHEMA may have at most {ATTRIBUTES_MAX} fields")));
        }
        attributes.push(attribute);
    }
    match attributes.is_empty() {
        true => Err(error("SCHEMA needs at least one field")),
        false => Ok(Definition { name, prefixes, attributes }),
    }
}

fn bounded(word: &Bytes, what: &str) -> Result<Bytes, Reply> {
    match word.len() <= NAME_BYTES_MAX {
        true => Ok(word.clone()),
        false => Err(error(format!("the {what} is longer than {NAME_BYTES_MAX} bytes"))),
    }
}

/// Reads up to and including `SCHEMA`, and returns the prefixes.
fn options(words: &mut Words<'_>) -> Result<Vec<Bytes>, Reply> {
    let mut prefixes = Vec::new();
    loop {
        let word = words.pop().ok_or_else(|| error("FT.CREATE needs a SCHEMA"))?;
        let option = keyword(word);
        match option.as_str() {
            "SCHEMA" => return Ok(prefixes),
            "ON" if words.skip("HASH") => {}
            "ON" if words.skip("JSON") => return Err(unsupported("ON JSON")),
            "ON" => return Err(error("ON must be followed by HASH")),
            "PREFIX" => {
                let given = words.list(&option, PREFIXES_MAX - prefixes.len())?;
                for prefix in given {
                    prefixes.push(bounded(prefix, "prefix")?);
                }
            }
            // These affect only text fields and scores. Clients send some of them by default.
            "NOOFFSETS" | "NOHL" | "NOFIELDS" | "NOFREQS" | "MAXTEXTFIELDS" => {}
            "LANGUAGE" => drop(words.value(&option)?),
            "STOPWORDS" => drop(words.list(&option, STOPWORDS_MAX)?),
            "SCORE" => {
                let score = term::parse_number(words.value(&option)?);
                if score.is_none_or(|score| !(0.0..=1.0).contains(&score)) {
                    return Err(error("SCORE needs a number from 0 to 1"));
                }
            }
            "FILTER" | "TEMPORARY" | "SKIPINITIALSCAN" | "LANGUAGE_FIELD" | "SCORE_FIELD"
            | "PAYLOAD_FIELD" | "INDEXALL" => return Err(unsupported(&option)),
            _ => return Err(error(format!("unknown argument {} of FT.CREATE", quoted(word)))),
        }
    }
}

fn attribute(field: &Bytes, words: &mut Words<'_>) -> Result<Attribute, Reply> {
    let field = bounded(field, "field name")?;
    let name = match words.skip("AS") {
        true => bounded(words.value("AS")?, "field name")?,
        false => field.clone(),
    };
    let ty = words.pop().map(|word| keyword(word)).unwrap_or_default();
    let is_tag = match ty.as_str() {
        "TAG" => true,
        "NUMERIC" => false,
        "TEXT" | "VECTOR" | "GEO" | "GEOSHAPE" => return Err(unsupported(&ty)),
        _ => return Err(error(format!("field {} needs the type TAG or NUMERIC", quoted(&field)))),
    };
    let (mut separator, mut case_sensitive) = (b',', false);
    let (mut sortable, mut searchable, mut unnormalized) = (false, true, false);
    while let Some(option) = words.0.first().map(|word| keyword(word)) {
        match option.as_str() {
            "SEPARATOR" if is_tag => {
                words.pop();
                separator = match words.0.first().map(|word| &word[..]) {
                    Some([byte]) => *byte,
                    _ => return Err(error("SEPARATOR needs a single byte")),
                };
            }
            "CASESENSITIVE" if is_tag => case_sensitive = true,
            "SORTABLE" => sortable = true,
            "UNF" => unnormalized = true,
            "NOINDEX" => searchable = false,
            "WITHSUFFIXTRIE" | "INDEXEMPTY" | "INDEXMISSING" => return Err(unsupported(&option)),
            _ => break,
        }
        words.pop();
    }
    if unnormalized && is_tag && !case_sensitive {
        return Err(unsupported("UNF without CASESENSITIVE"));
    }
    let kind = if is_tag { Kind::Tag { separator, case_sensitive } } else { Kind::Numeric };
    Ok(Attribute { field, name, kind, sortable, searchable })
}
