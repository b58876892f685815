//! Generates the DuckDB views of an export.

use crate::format::Format;
use crate::record::{COLUMNS, Kind};

/// The text of `view.sql`, for the data files in a directory whose path has no backslash.
/// No line of JSON is longer than `line_bytes`.
pub(crate) fn sql(data: &str, format: Format, line_bytes: u64) -> String {
    let escape = |c: char| match c {
        '\'' => "''".to_owned(),
        '*' | '?' | '[' => format!("[{c}]"),
        c => c.to_string(),
    };
    let files = format!("'{}/*.{format}'", data.chars().map(escape).collect::<String>());
    // Without the option, a folder named `key=x` in the path would replace a column.
    let files = format!("{files},\n    hive_partitioning = false");
    let columns = COLUMNS.map(|(name, kind)| match kind {
        Kind::Integer => format!("'{name}': 'BIGINT'"),
        Kind::Text | Kind::Binary => format!("'{name}': 'VARCHAR'"),
    });
    let (decode, source) = match format {
        Format::Parquet => ("", format!("read_parquet({files})")),
        Format::Jsonl => (
            "from_base64",
            format!(
                "read_json({files}, format = 'newline_delimited', maximum_object_size = \
                 {line_bytes},\n    columns = {{{}}})",
                columns.join(", ")
            ),
        ),
    };
    // The path goes in last, so that nothing in it is taken for a placeholder.
    include_str!("view.sql").replace("$DECODE", decode).replace("$SOURCE", &source)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_neither_sql_nor_a_pattern() {
        let sql = sql("/it's [a]*?$DECODE/data", Format::Parquet, 0);
        assert!(sql.contains("read_parquet('/it''s [[]a][*][?]$DECODE/data/*.parquet',"), "{sql}");
    }
}
