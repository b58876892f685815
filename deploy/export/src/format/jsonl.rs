//! JSON Lines. A null is left out, and binary columns are in Base64.

use super::Writer;
use crate::record::{COLUMNS, Cell, Cells, Kind};
use base64::display::Base64Display;
use base64::prelude::BASE64_STANDARD;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;

const BUFFER_BYTES: usize = 256 << 10;

pub(super) struct JsonLines(BufWriter<File>);

impl JsonLines {
    pub(super) fn new(file: File) -> JsonLines {
        JsonLines(BufWriter::with_capacity(BUFFER_BYTES, file))
    }
}

impl Writer for JsonLines {
    fn record(&mut self, cells: Cells) -> io::Result<()> {
        let (out, mut separator) = (&mut self.0, '{');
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
        out.write_all(b"}\n")
    }

    fn append(&mut self, path: &Path) -> io::Result<()> {
        io::copy(&mut File::open(path)?, &mut self.0).map(drop)
    }

    fn finish(self: Box<Self>) -> io::Result<()> {
        self.0.into_inner()?.sync_all()
    }
}
