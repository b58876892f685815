//! What a standalone node and a real Redis have in common.

use super::{Process, Redis, eventually, send};
use std::net::TcpStream;

/// A single process with a Redis port.
pub trait Server {
    /// The address of that port.
    fn address(&self) -> &str;

    /// A new client.
    fn redis(&self) -> Redis {
        Redis::new(self.address())
    }

    /// A new client that has selected a database.
    fn client(&self, db: u32) -> Redis {
        client(self.address(), db)
    }

    /// Sends a line to database 0, on a new connection.
    fn run(&self, line: &str) -> String {
        send(&mut self.client(0), line)
    }

    /// Waits until the reply to a command contains `text`.
    fn shows(&self, line: &str, text: &str) {
        eventually(&format!("{line} shows {text}"), || {
            let reply = self.run(line);
            if reply.contains(text) { Ok(()) } else { Err(reply) }
        });
    }
}

/// A new client of any server, once it has selected a database.
pub fn client(address: &str, db: u32) -> Redis {
    let mut client = Redis::new(address);
    client.becomes(&["SELECT", &db.to_string()], "OK");
    client
}

/// Waits until a process accepts connections. Panics if it exits first.
pub(super) fn await_listening(process: &mut Process, address: &str) {
    eventually("the server listens", || {
        assert_eq!(process.ended(), None, "{}", process.output());
        TcpStream::connect(address).map_err(|error| format!("{error}: {}", process.output()))
    });
}
