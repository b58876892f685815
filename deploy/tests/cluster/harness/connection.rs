//! A raw Redis connection. It never reconnects, and keeps the RESP type of each reply.

use super::TIMEOUT;
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

/// How long a reply may take on a machine that is busy with other things.
const REPLY_TIMEOUT: Duration = Duration::from_secs(20);

/// How much of a reply a message shows.
const SHOWN: usize = 600;

/// A reply as it is written.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reply {
    /// A line with its first byte: statuses, errors, numbers, nulls.
    Line(Vec<u8>),
    /// A string with the byte that its length follows.
    Text(u8, Vec<u8>),
    /// An aggregate with its type byte. The keys and values of a map are separate elements.
    Nested(u8, Vec<Reply>),
    /// The server has closed the connection.
    Closed,
}

impl Reply {
    /// As much as a message should show.
    pub fn shown(&self) -> String {
        let mut text = String::new();
        self.show(&mut text);
        if text.len() > SHOWN {
            let end = (0..=SHOWN).rev().find(|at| text.is_char_boundary(*at)).unwrap_or(0);
            text.truncate(end);
            text.push_str(" ...");
        }
        text
    }

    /// Its values, separated by spaces.
    fn text(&self) -> String {
        match self {
            Reply::Line(line) if matches!(line[0], b'$' | b'*' | b'_') => "nil".to_owned(),
            Reply::Line(line) => String::from_utf8_lossy(&line[1..]).trim_end().to_owned(),
            Reply::Text(_, text) => String::from_utf8_lossy(text).into_owned(),
            Reply::Nested(_, all) => Vec::from_iter(all.iter().map(Reply::text)).join(" "),
            Reply::Closed => "(closed)".to_owned(),
        }
    }

    fn show(&self, out: &mut String) {
        match self {
            Reply::Line(line) => out.push_str(&line.escape_ascii().to_string()),
            Reply::Text(b'$', text) => out.push_str(&format!("\"{}\"", text.escape_ascii())),
            Reply::Text(kind, text) => {
                out.push_str(&format!("{}\"{}\"", char::from(*kind), text.escape_ascii()));
            }
            Reply::Nested(kind, elements) => {
                out.push(char::from(*kind));
                out.push('[');
                for (index, element) in elements.iter().enumerate() {
                    out.push_str(if index > 0 { ", " } else { "" });
                    element.show(out);
                }
                out.push(']');
            }
            Reply::Closed => out.push_str("(closed)"),
        }
    }
}

/// A connection that reads replies and pushes one by one.
pub struct Connection(BufReader<TcpStream>);

impl Connection {
    /// Connects with RESP2.
    pub fn new(address: &str) -> Connection {
        Connection::with_timeout(address, TIMEOUT)
    }

    /// The same with another timeout for each read.
    pub fn with_timeout(address: &str, timeout: Duration) -> Connection {
        let stream = TcpStream::connect(address).expect("a server that listens");
        stream.set_nodelay(true).expect("a socket");
        stream.set_read_timeout(Some(timeout)).expect("a socket");
        Connection(BufReader::new(stream))
    }

    /// Connects with RESP3.
    pub fn resp3(address: &str) -> Connection {
        let mut connection = Connection::new(address);
        assert!(connection.call("HELLO 3").contains("proto 3"));
        connection
    }

    /// Connects, and sends a command that subscribes to one channel or pattern.
    pub fn subscribed(address: &str, command: &str) -> Connection {
        let mut connection = Connection::new(address);
        assert_eq!(connection.call(command), format!("{} 1", command.to_lowercase()));
        connection
    }

    /// Connects, sends inline commands, and reads up to the bytes `reply`.
    pub fn after(address: &str, request: &str, reply: &str) -> Connection {
        let mut connection = Connection::new(address);
        connection.send_line(request).reads(reply);
        connection
    }

    /// Connects to a local port, and chooses the protocol.
    pub fn open(port: u16, protocol: u8) -> Connection {
        let mut connection = Connection::with_timeout(&format!("127.0.0.1:{port}"), REPLY_TIMEOUT);
        if protocol == 3 {
            let hello = connection.ask(&["HELLO", "3"]);
            // While a step has set a password, new connections stay in RESP2 on both servers.
            let needs_password =
                matches!(&hello, Reply::Line(line) if line.starts_with(b"-NOAUTH"));
            let is_map = matches!(hello, Reply::Nested(b'%', _));
            assert!(is_map || needs_password, "HELLO 3: {}", hello.shown());
        }
        connection
    }

    /// Sends a command. One that the server has closed takes nothing: its next reply says so.
    pub fn send<W: AsRef<[u8]>>(&mut self, words: &[W]) {
        let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
        for word in words {
            let word = word.as_ref();
            bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
            bytes.extend_from_slice(word);
            bytes.extend_from_slice(b"\r\n");
        }
        let _ = self.0.get_mut().write_all(&bytes);
    }

    /// The next reply.
    pub fn reply(&mut self) -> Reply {
        match self.read() {
            Ok(reply) => reply,
            Err(error) => match error.kind() {
                ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => {
                    Reply::Closed
                }
                _ => panic!("no reply: {error}"),
            },
        }
    }

    /// Sends a command and waits for its reply.
    pub fn ask<W: AsRef<[u8]>>(&mut self, words: &[W]) -> Reply {
        self.send(words);
        self.reply()
    }

    /// Sends inline commands.
    pub fn send_line(&mut self, line: &str) -> &mut Connection {
        self.0.get_mut().write_all(format!("{line}\r\n").as_bytes()).expect("it is sent");
        self
    }

    /// Sends an inline command, and returns the next frame.
    pub fn call(&mut self, line: &str) -> String {
        self.send_line(line).frame()
    }

    /// The next reply or push, as its words without their types. A reset connection panics.
    pub fn frame(&mut self) -> String {
        let is_closed = self.0.fill_buf().expect("a frame comes").is_empty();
        let frame = if is_closed { Reply::Closed } else { self.read().expect("a whole frame") };
        frame.text()
    }

    /// The pushes for everything that has been acknowledged so far.
    pub fn pushes(&mut self) -> Vec<String> {
        self.send_line("PING");
        let frames = std::iter::repeat_with(|| self.frame());
        let pushes = frames.take_while(|frame| !frame.to_lowercase().starts_with("pong"));
        pushes.inspect(|frame| assert_ne!(frame, "(closed)")).collect()
    }

    /// Reads until these bytes have arrived.
    pub fn reads(&mut self, words: &str) {
        let (mut text, mut byte) = (String::new(), [0]);
        while !text.ends_with(words) {
            self.0.read_exact(&mut byte).unwrap_or_else(|e| panic!("no {words} in {text}: {e}"));
            text.push(byte[0].into());
        }
    }

    /// What arrives until the server closes the connection.
    pub fn rest(&mut self) -> String {
        let mut text = String::new();
        self.0.read_to_string(&mut text).expect("the connection is closed");
        text
    }

    /// The next line with its type byte, or nothing if the server has closed the connection.
    pub fn next_line(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).expect("a line comes");
        line.trim_end().to_owned()
    }

    /// Closes the sending side only.
    pub fn half_close(&self) {
        self.0.get_ref().shutdown(Shutdown::Write).expect("a socket");
    }

    fn read(&mut self) -> std::io::Result<Reply> {
        let line = self.line()?;
        let size = || std::str::from_utf8(&line[1..]).ok().and_then(|text| text.parse().ok());
        let size: Option<usize> = size();
        Ok(match (line[0], size) {
            (kind @ (b'$' | b'='), Some(size)) => {
                let mut text = vec![0; size + 2];
                self.0.read_exact(&mut text)?;
                assert!(text.ends_with(b"\r\n"), "a string ends where it says");
                text.truncate(size);
                Reply::Text(kind, text)
            }
            (kind @ (b'*' | b'~' | b'%' | b'>'), Some(size)) => {
                let size = if kind == b'%' { 2 * size } else { size };
                let elements: std::io::Result<Vec<Reply>> =
                    (0..size).map(|_| self.read()).collect();
                Reply::Nested(kind, elements?)
            }
            _ => Reply::Line(line),
        })
    }

    /// A line without its end; not empty.
    fn line(&mut self) -> std::io::Result<Vec<u8>> {
        let mut line = Vec::new();
        self.0.read_until(b'\n', &mut line)?;
        if line.is_empty() {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        assert!(
            line.len() > 2 && line.ends_with(b"\r\n"),
            "a line of RESP: {}",
            line.escape_ascii()
        );
        line.truncate(line.len() - 2);
        Ok(line)
    }
}
