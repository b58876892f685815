//! JSON Lines. A null is left out, and binary columns are in Base64.

use super::Writer;
use crate::record::{COLUMNS, Cell, Cells, Kind};
use base64::display::Base64Display;
use base64::prelude::BASE64_STANDARD;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;

const BUFFER_BYTES: usize = 256 << 10;

pub(super) struct JsonLines {
    file: BufWriter<File>,
    /// The current line. Kept for its allocation.
    line: Vec<u8>,
    longest_line: usize,
}

impl JsonLines {
    pub(super) fn new(file: File) -> JsonLines {
        let file = BufWriter::with_capacity(BUFFER_BYTES, file);
        JsonLines { file, line: Vec::new(), longest_line: 0 }
    }
}

impl Writer for JsonLines {
    fn record(&mut self, cells: Cells) -> io::Result<()> {
        let (out, mut separator) = (&mut self.line, '{');
        out.clear();
        for ((name, kind), cell) in COLUMNS.into_iter().zip(cells) {
            match cell {
                Cell::Null => continue,
                Cell::Integer(number) => write!(out, "{separator}\"{name}\":{number}")?,
                Cell::Bytes(bytes) if kind == Kind::Binary => {
                    let base64 = Base64Display::new(&bytes, &BASE64_STANDARD);
                    write!(out, "{separator}\"{name}\":\"{base64}\"")?;
                }
                Cell::Bytes(text) => {
                    write!(out, "{separator}\"{name}\":")?;
                    let text = std::str::from_utf8(&text).map_err(io::Error::other)?;
                    serde_json::to_writer(&mut *out, text)?;
                }
            }
            separator = ',';
        }
        out.extend_from_slice(b"}\n");
        self.longest_line = self.longest_line.max(out.len());
        self.file.write_all(out)
    }

    fn longest_line(&self) -> u64 {
        self.longest_line as u64
    }

    fn append(&mut self, path: &Path) -> io::Result<()> {
        io::copy(&mut File::open(path)?, &mut self.file).map(drop)
    }

    fn finish(self: Box<Self>) -> io::Result<()> {
        self.file.into_inner()?.sync_all()
    }
}
