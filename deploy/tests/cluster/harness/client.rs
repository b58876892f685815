//! A Redis client that sends each command once.

use super::eventually;
use flotilla_chaos::resp::{Client, Value};
use std::time::Duration;

/// A blocking connection to a node.
pub struct Redis {
    runtime: tokio::runtime::Runtime,
    pub(super) address: String,
    client: Option<Client>,
    timeout: Duration,
}

impl Redis {
    /// Connects when first used, and again after an error.
    pub fn new(address: &str) -> Redis {
        Redis::with_timeout(address, Duration::from_secs(10))
    }

    /// The same with another timeout for each command.
    pub fn with_timeout(address: &str, timeout: Duration) -> Redis {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let (runtime, address) = (runtime.expect("a runtime"), address.into());
        Redis { runtime, address, client: None, timeout }
    }

    /// Makes the next command open a new connection, without the `AUTH` and `SELECT` of this one.
    /// A test needs that where a node closes its writers because the home has left.
    pub fn reconnect(&mut self) {
        self.client = None;
    }

    /// Waits until the node closes this connection. The next command opens a new one.
    pub fn await_close(&mut self) {
        eventually("the node closes the connection", || {
            self.send(&["PING"]).err().ok_or("it is open".into())
        });
    }

    /// Sends a command once. Returns the reply, which may be an error reply, or why there is none.
    pub fn send(&mut self, args: &[impl AsRef<[u8]>]) -> Result<Value, String> {
        let call = async {
            let mut client = match self.client.take() {
                Some(client) => client,
                None => Client::connect(&self.address, self.timeout).await?,
            };
            let reply = client.call(args).await?;
            self.client = Some(client);
            Ok::<_, flotilla_chaos::resp::RespError>(reply)
        };
        self.runtime.block_on(call).map_err(|error| error.to_string())
    }

    /// Makes the next command open a new connection.
    pub fn disconnect(&mut self) {
        self.client = None;
    }

    /// The reply, or the text of an error reply, or why there is none.
    pub fn try_call(&mut self, args: &[&str]) -> Result<Value, String> {
        let reply = self.send(args)?;
        match &reply {
            Value::Error(_) => Err(reply.text().unwrap_or_default()),
            _ => Ok(reply),
        }
    }

    /// The reply as text. Panics on an error reply or a failed connection.
    pub fn call(&mut self, args: &[&str]) -> String {
        match self.try_call(args) {
            Ok(reply) => show(&reply),
            Err(why) => panic!("{args:?} at {}: {why}", self.address),
        }
    }
}

/// A reply as text.
pub fn show(reply: &Value) -> String {
    match reply {
        Value::Int(number) => number.to_string(),
        Value::Nil => "nil".to_owned(),
        Value::Array(all) => all.iter().map(show).collect::<Vec<_>>().join(" "),
        other => other.text().unwrap_or_default(),
    }
}

/// Splits a line at its spaces.
pub fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Sends a line as one command, which must succeed.
#[track_caller]
pub fn send(redis: &mut Redis, line: &str) -> String {
    redis.call(&words(line))
}

/// Runs commands that are separated by semicolons, and returns their replies in the same form.
pub fn run(redis: &mut Redis, lines: &str) -> String {
    let replies = lines.split("; ").map(|line| send(redis, line));
    replies.collect::<Vec<_>>().join("; ")
}

/// Checks that a command gets an error with these words.
#[track_caller]
pub fn refuses(redis: &mut Redis, command: &[&str], words: &str) {
    let reply = redis.try_call(command);
    assert!(reply.as_ref().is_err_and(|error| error.contains(words)), "{command:?}: {reply:?}");
}

/// Selects a namespace, and waits until it serves.
pub fn select(mut redis: Redis, namespace: &str) -> Redis {
    redis.becomes(&["SELECT", namespace], "OK");
    eventually("the namespace serves", || redis.try_call(&["DBSIZE"]));
    redis
}

/// As [`select`] at a forwarding port. The wait has a connection of its own, because one that has
/// got `-LOADING` there cannot write.
pub fn select_forwarding(address: &str, namespace: &str) -> Redis {
    drop(select(Redis::new(address), namespace));
    let mut redis = Redis::new(address);
    assert_eq!(redis.call(&["SELECT", namespace]), "OK");
    redis
}
