//! Parquet. Every column is optional, and records are buffered for one row group at a time.

use super::Writer;
use crate::record::{COLUMNS, Cell, Cells, Kind};
use parquet::basic::Compression;
use parquet::column::reader::ColumnReader;
use parquet::data_type::{ByteArray, ByteArrayType, Int64Type};
use parquet::errors::{ParquetError, Result};
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::file::reader::{FileReader, SerializedFileReader};
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::parser::parse_message_type;
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// A row group is closed at so many records, or bytes of keys and values.
const GROUP_RECORDS: usize = 1 << 18;
const GROUP_BYTES: usize = 64 << 20;

/// One column of the open row group. It has either integers or bytes.
#[derive(Default)]
struct Column {
    /// Parquet's definition levels: 1 for each value, and 0 for each null.
    levels: Vec<i16>,
    integers: Vec<i64>,
    bytes: Vec<ByteArray>,
}

pub(super) struct Parquet {
    file: SerializedFileWriter<File>,
    columns: [Column; COLUMNS.len()],
    buffered_bytes: usize,
}

impl Parquet {
    pub(super) fn new(file: File) -> Result<Parquet> {
        let fields = COLUMNS.map(|(name, kind)| match kind {
            Kind::Integer => format!("optional int64 {name};"),
            Kind::Text => format!("optional binary {name} (STRING);"),
            Kind::Binary => format!("optional binary {name};"),
        });
        let schema = parse_message_type(&format!("message record {{ {} }}", fields.join(" ")))?;
        let properties = WriterProperties::builder()
            .set_compression(Compression::SNAPPY)
            .set_statistics_enabled(EnabledStatistics::Chunk)
            .build();
        let file = SerializedFileWriter::new(file, Arc::new(schema), Arc::new(properties))?;
        Ok(Parquet { file, columns: Default::default(), buffered_bytes: 0 })
    }

    fn close_group_if_full(&mut self) -> Result<()> {
        let records = self.columns[0].levels.len();
        if records >= GROUP_RECORDS || self.buffered_bytes >= GROUP_BYTES {
            self.close_group()?;
        }
        Ok(())
    }

    fn close_group(&mut self) -> Result<()> {
        if self.columns[0].levels.is_empty() {
            return Ok(());
        }
        let mut group = self.file.next_row_group()?;
        for (column, (_, kind)) in self.columns.iter_mut().zip(COLUMNS) {
            let Column { levels, integers, bytes } = std::mem::take(column);
            let mut writer = group.next_column()?.expect("the schema has every column");
            let levels = Some(&levels[..]);
            match kind {
                Kind::Integer => writer.typed::<Int64Type>().write_batch(&integers, levels, None),
                _ => writer.typed::<ByteArrayType>().write_batch(&bytes, levels, None),
            }?;
            writer.close()?;
        }
        self.buffered_bytes = 0;
        group.close().map(drop)
    }

    fn copy(&mut self, file: File) -> Result<()> {
        let other = || ParquetError::General("it is not a file of an export".to_owned());
        let reader = SerializedFileReader::new(file)?;
        let schema = reader.metadata().file_metadata().schema();
        if schema.get_fields() != self.file.schema_descr().root_schema().get_fields() {
            return Err(other());
        }
        for index in 0..reader.num_row_groups() {
            let group = reader.get_row_group(index)?;
            let records = usize::try_from(group.metadata().num_rows()).map_err(|_| other())?;
            for (index, Column { levels, integers, bytes }) in self.columns.iter_mut().enumerate() {
                let known = bytes.len();
                let (read, ..) = match group.get_column_reader(index)? {
                    ColumnReader::Int64ColumnReader(mut column) => {
                        column.read_records(records, Some(levels), None, integers)?
                    }
                    ColumnReader::ByteArrayColumnReader(mut column) => {
                        column.read_records(records, Some(levels), None, bytes)?
                    }
                    _ => return Err(other()),
                };
                if read != records {
                    return Err(other());
                }
                self.buffered_bytes += bytes[known..].iter().map(ByteArray::len).sum::<usize>();
            }
            self.close_group_if_full()?;
        }
        Ok(())
    }
}

impl Writer for Parquet {
    fn record(&mut self, cells: Cells) -> io::Result<()> {
        for (column, cell) in self.columns.iter_mut().zip(cells) {
            column.levels.push(i16::from(cell != Cell::Null));
            match cell {
                Cell::Null => {}
                Cell::Integer(number) => column.integers.push(number),
                Cell::Bytes(bytes) => {
                    self.buffered_bytes += bytes.len();
                    column.bytes.push(bytes.into());
                }
            }
        }
        Ok(self.close_group_if_full()?)
    }

    fn append(&mut self, path: &Path) -> io::Result<()> {
        Ok(self.copy(File::open(path)?)?)
    }

    fn finish(mut self: Box<Self>) -> io::Result<()> {
        self.close_group()?;
        self.file.into_inner()?.sync_all()
    }
}
