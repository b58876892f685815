//! The rows of function libraries. Every group of a namespace has all of them. They are not
//! shipped with the log: PD replicates them (`versions`).
//!
//! | row key | value |
//! |---|---|
//! | 0x71 0x01 0x00, library name | its code, and the name, description and flags of each function |
//! | 0x71 0x01 0x01, function name in lower case | its library's name and digest, and its flags |
//!
//! The second kind is an index, so that FCALL reads no code once the library is compiled.

use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use flotilla_model::Parts;
use flotilla_model::view::View;
use flotilla_script::{Digest, FunctionInfo, Library, ScriptFlags};
use std::collections::BTreeMap;
use std::io;

const VERSION: u8 = 1;
/// The row kind of definitions, and the byte of functions within it.
const FUNCTIONS: [u8; 2] = [0x71, 1];
const LIBRARY_ROW: u8 = 0;
const FUNCTION_ROW: u8 = 1;

fn row_key(kind: u8, name: &[u8]) -> Bytes {
    [&FUNCTIONS[..], &[kind], name].concat().into()
}

fn function_key(name: &[u8]) -> Bytes {
    row_key(FUNCTION_ROW, &name.to_ascii_lowercase())
}

fn corrupt(error: DecodeError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

/// The code in the value of a library's row.
pub fn library_code(row: &Bytes) -> Result<Bytes, DecodeError> {
    StoredLibrary::decode(row).map(|stored| stored.code)
}

/// A library with its code.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StoredLibrary {
    pub(crate) library: Library,
    pub(crate) code: Bytes,
}

impl StoredLibrary {
    pub(super) fn read(view: &View<'_>, name: &str) -> io::Result<Option<StoredLibrary>> {
        let row = view.get(&row_key(LIBRARY_ROW, name.as_bytes()))?;
        row.map(|row| StoredLibrary::decode(&row).map_err(corrupt)).transpose()
    }

    /// All libraries, ordered by name.
    pub(in crate::leader) fn read_all(view: &View<'_>) -> io::Result<Vec<StoredLibrary>> {
        let rows = view.scan(row_key(LIBRARY_ROW, b"")..row_key(FUNCTION_ROW, b""), false);
        rows.map(|row| StoredLibrary::decode(&row?.1).map_err(corrupt)).collect()
    }

    /// The digest of each library's code, from the rows of its functions. Each has at least one.
    pub(super) fn digests(view: &View<'_>) -> io::Result<BTreeMap<String, Digest>> {
        let rows = view.scan(row_key(FUNCTION_ROW, b"")..row_key(FUNCTION_ROW + 1, b""), false);
        let functions = rows.map(|row| StoredFunction::decode(&row?.1).map_err(corrupt));
        functions.map(|function| function.map(|it| (it.library, it.digest))).collect()
    }

    pub(in crate::leader) fn write(&self, view: &mut View<'_>) {
        let (library, digest) = (&self.library.name, Digest::of(&self.code));
        view.put(row_key(LIBRARY_ROW, library.as_bytes()), self.encode(), Parts::NONE);
        for function in &self.library.functions {
            let row = StoredFunction { library: library.clone(), digest, flags: function.flags };
            view.put(function_key(function.name.as_bytes()), row.encode(), Parts::NONE);
        }
    }

    pub(in crate::leader) fn delete(&self, view: &mut View<'_>) {
        view.delete(row_key(LIBRARY_ROW, self.library.name.as_bytes()));
        for function in &self.library.functions {
            view.delete(function_key(function.name.as_bytes()));
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Encoder::with_capacity(self.code.len() + 64);
        out.put_u8(VERSION);
        out.put_text(&self.library.name);
        out.put_bytes(&self.code);
        out.put_varint(self.library.functions.len() as u64);
        for FunctionInfo { name, description, flags } in &self.library.functions {
            out.put_text(name);
            out.put_option(description.as_ref(), |out, text| out.put_bytes(text));
            out.put_u8(flags.0);
        }
        out.into_bytes()
    }

    pub(crate) fn decode(row: &Bytes) -> Result<StoredLibrary, DecodeError> {
        let mut input = Decoder::shared(row);
        input.version(VERSION)?;
        let (name, code) = (input.text(usize::MAX)?.to_owned(), input.bytes(usize::MAX)?);
        let mut functions = Vec::new();
        for _ in 0..input.count(usize::MAX, 3)? {
            functions.push(FunctionInfo {
                name: input.text(usize::MAX)?.to_owned(),
                description: input.option(|input| input.bytes(usize::MAX))?,
                flags: ScriptFlags(input.u8()?),
            });
        }
        input.finish()?;
        Ok(StoredLibrary { library: Library { name, functions }, code })
    }
}

/// Where a function is defined.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StoredFunction {
    pub(crate) library: String,
    /// The digest of the library's code.
    pub(crate) digest: Digest,
    pub(crate) flags: ScriptFlags,
}

impl StoredFunction {
    pub(super) fn read(view: &View<'_>, name: &[u8]) -> io::Result<Option<StoredFunction>> {
        let row = view.get(&function_key(name))?;
        row.map(|row| StoredFunction::decode(&row).map_err(corrupt)).transpose()
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Encoder::new();
        out.put_u8(VERSION);
        out.put_text(&self.library);
        out.put_raw(&self.digest.0);
        out.put_u8(self.flags.0);
        out.into_bytes()
    }

    pub(crate) fn decode(row: &Bytes) -> Result<StoredFunction, DecodeError> {
        let mut input = Decoder::shared(row);
        input.version(VERSION)?;
        let (library, mut digest) = (input.text(usize::MAX)?.to_owned(), Digest([0; 20]));
        digest.0.copy_from_slice(input.raw(20, "a SHA-1 digest")?);
        let flags = ScriptFlags(input.u8()?);
        input.finish()?;
        Ok(StoredFunction { library, digest, flags })
    }
}
