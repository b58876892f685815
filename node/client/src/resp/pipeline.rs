//! Encodes commands.

use bytes::Bytes;
use std::io::Write;

/// Encoded commands that are sent together.
#[derive(Debug, Default)]
pub struct Pipeline {
    bytes: Vec<u8>,
    /// Where each command starts in `bytes`.
    starts: Vec<usize>,
}

impl Pipeline {
    /// A single command.
    pub fn of(args: &[&[u8]]) -> Pipeline {
        let mut pipeline = Pipeline::default();
        pipeline.push(args);
        pipeline
    }

    /// The AUTH command. Without a user, it has the form that servers without ACLs accept.
    pub fn login(user: Option<&[u8]>, password: &[u8]) -> Pipeline {
        match user {
            Some(user) => Pipeline::of(&[b"AUTH", user, password]),
            None => Pipeline::of(&[b"AUTH", password]),
        }
    }

    /// The bytes to send.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The number of commands, and so of the replies to read.
    pub fn commands(&self) -> usize {
        self.starts.len()
    }

    /// Adds a command.
    pub fn push(&mut self, args: &[&[u8]]) {
        self.push_with(args, &[]);
    }

    /// Adds the command whose arguments are `first` and then `rest`.
    pub fn push_with(&mut self, first: &[&[u8]], rest: &[Bytes]) {
        self.starts.push(self.bytes.len());
        self.header('*', first.len() + rest.len());
        for arg in first.iter().copied().chain(rest.iter().map(|arg| &arg[..])) {
            self.header('$', arg.len());
            self.bytes.extend_from_slice(arg);
            self.bytes.extend_from_slice(b"\r\n");
        }
    }

    /// The commands from number `first` on, which must exist.
    pub fn tail(&self, first: usize) -> Pipeline {
        let offset = self.starts[first];
        let starts: Vec<usize> = self.starts[first..].iter().map(|start| start - offset).collect();
        Pipeline { bytes: self.bytes[offset..].to_vec(), starts }
    }

    fn header(&mut self, kind: char, count: usize) {
        write!(self.bytes, "{kind}{count}\r\n").expect("a vector accepts every write");
    }
}
