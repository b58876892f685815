//! The two file formats.

mod jsonl;
mod parquet;

use crate::record::Cells;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::path::Path;
use std::str::FromStr;
use std::{fmt, io};

/// The format of an export's data files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Format {
    /// JSON Lines: one object per record.
    Jsonl,
    /// Apache Parquet, compressed with Snappy.
    Parquet,
}

/// Its name, which is also the extension of its files.
impl fmt::Display for Format {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Format::Jsonl => "jsonl",
            Format::Parquet => "parquet",
        })
    }
}

impl FromStr for Format {
    type Err = &'static str;

    fn from_str(name: &str) -> Result<Format, Self::Err> {
        match name {
            "jsonl" => Ok(Format::Jsonl),
            "parquet" => Ok(Format::Parquet),
            _ => Err("expected jsonl or parquet"),
        }
    }
}

/// Writes one file.
pub(crate) trait Writer {
    fn record(&mut self, cells: Cells) -> io::Result<()>;

    /// Adds all records of another file of this format.
    fn append(&mut self, path: &Path) -> io::Result<()>;

    /// The bytes of the longest line that `record` has written, in a format that has lines.
    fn longest_line(&self) -> u64 {
        0
    }

    /// Completes the file, and makes its contents durable.
    fn finish(self: Box<Self>) -> io::Result<()>;
}

impl Format {
    /// Creates or truncates a file.
    pub(crate) fn create(self, path: &Path) -> io::Result<Box<dyn Writer>> {
        let file = File::create(path)?;
        Ok(match self {
            Format::Jsonl => Box::new(jsonl::JsonLines::new(file)),
            Format::Parquet => Box::new(parquet::Parquet::new(file)?),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{Op, Record, Source};
    use ::parquet::file::reader::{FileReader, SerializedFileReader};
    use ::parquet::record::Field;
    use flotilla_model::Type;
    use flotilla_topology::ids::GroupId;

    /// Writes two records, and appends that file twice to another one.
    fn merged(format: Format) -> (tempfile::TempDir, File) {
        let dir = tempfile::tempdir().unwrap();
        let (small, merged) = (dir.path().join("small"), dir.path().join("merged"));
        let source = Source { group: GroupId(3), index: 4, time_ms: 5 };
        let put = Record {
            op: Op::Put,
            key: Some(("é\"\n".into(), Type::Hash)),
            element: Some("".into()),
            value: Some((&b"\xff\0"[..]).into()),
            expires_ms: Some(6),
        };
        let mut writer = format.create(&small).unwrap();
        writer.record(Record::CLEAR.cells(1, source)).unwrap();
        writer.record(put.cells(2, source)).unwrap();
        writer.finish().unwrap();
        let mut writer = format.create(&merged).unwrap();
        (0..2).for_each(|_| writer.append(&small).unwrap());
        writer.finish().unwrap();
        (dir, File::open(merged).unwrap())
    }

    #[test]
    fn version_1_has_these_lines() {
        let lines = concat!(
            r#"{"seq":1,"time_ms":5,"group_id":3,"log_index":4,"op":"clear"}"#,
            "\n",
            r#"{"seq":2,"time_ms":5,"group_id":3,"log_index":4,"op":"put","type":"hash","#,
            r#""key":"é\"\n","element":"","value_binary":"/wA=","expires_ms":6}"#,
            "\n",
        );
        assert_eq!(io::read_to_string(merged(Format::Jsonl).1).unwrap(), lines.repeat(2));
    }

    #[test]
    fn version_1_has_these_columns() {
        let reader = SerializedFileReader::new(merged(Format::Parquet).1).unwrap();
        let show = |row: ::parquet::record::Row| {
            let set = row.get_column_iter().filter(|(_, field)| **field != Field::Null);
            set.map(|(name, field)| format!("{name}={field} ")).collect::<String>()
        };
        let rows: Vec<_> = reader.get_row_iter(None).unwrap().map(|it| show(it.unwrap())).collect();
        let expected = [
            "seq=1 time_ms=5 group_id=3 log_index=4 op=\"clear\" ",
            "seq=2 time_ms=5 group_id=3 log_index=4 op=\"put\" type=\"hash\" key=\"é\"\n\" \
             element=\"\" value_binary=[255, 0] expires_ms=6 ",
        ];
        assert_eq!(rows, expected.repeat(2));
    }
}
