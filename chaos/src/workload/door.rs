//! A connection to any node of one cluster. It switches nodes after a failure, and at random.

use super::UNEXPECTED_MAX;
use super::client::{Outcome, error_means};
use super::gate::Gate;
use crate::resp::{Client, RespError, Value};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;
use std::time::Duration;

/// The reply timeout. It is short, so that a probe tries another node instead of waiting.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Exchanges with one node on average.
const EXCHANGES_PER_NODE: u32 = 50;

/// Where a cluster is reached, and what holds its clients back.
#[derive(Debug, Clone, Default)]
pub struct Doorway {
    /// `host:port` of its nodes.
    pub addresses: Vec<String>,
    /// Passed for each exchange.
    pub gate: Gate,
}

/// The first unexpected errors received by the connections that share this list.
#[derive(Debug, Clone, Default)]
pub(super) struct Oddities(Arc<Mutex<Vec<String>>>);

impl Oddities {
    pub(super) fn lines(&self) -> Vec<String> {
        self.0.lock().clone()
    }

    fn note(&self, command: &[String], reply: &Value) {
        let Value::Error(error) = reply else { return };
        let Outcome::Unexpected(what) = error_means(error) else { return };
        let mut lines = self.0.lock();
        if lines.len() < UNEXPECTED_MAX {
            lines.push(format!("{}: {what}", command.join(" ")));
        }
    }
}

/// A connection to any node of one cluster; switches nodes after a failure and periodically.
pub(super) struct Door {
    addresses: Vec<String>,
    client: Option<Client>,
    oddities: Oddities,
    pub(super) gate: Gate,
    pub(super) rng: SmallRng,
}

/// Why there are no replies.
pub(super) enum Closed {
    /// Nothing was sent.
    NotSent,
    /// Everything may or may not have been executed.
    Unknown,
}

impl Door {
    pub(super) fn new(way: &Doorway, seed: u64, oddities: &Oddities) -> Door {
        let Doorway { addresses, gate } = way.clone();
        assert!(!addresses.is_empty(), "a cluster has nodes");
        let rng = SmallRng::seed_from_u64(seed);
        Door { addresses, client: None, oddities: oddities.clone(), gate, rng }
    }

    /// Sends several commands at once and waits for all replies.
    pub(super) async fn pipeline(
        &mut self,
        commands: &[Vec<String>],
    ) -> Result<Vec<Value>, Closed> {
        if self.rng.random_ratio(1, EXCHANGES_PER_NODE) {
            self.client = None;
        }
        let mut client = match self.client.take() {
            Some(client) => client,
            None => {
                let node = self.rng.random_range(0..self.addresses.len());
                let client = Client::connect(&self.addresses[node], TIMEOUT).await;
                client.map_err(|_| Closed::NotSent)?
            }
        };
        match client.pipeline(commands).await {
            Ok(replies) => {
                for (command, reply) in commands.iter().zip(&replies) {
                    self.oddities.note(command, reply);
                }
                // A node that refuses may go on doing so.
                let refuses = replies.iter().any(|reply| matches!(reply, Value::Error(_)));
                self.client = (!refuses).then_some(client);
                Ok(replies)
            }
            Err(RespError::NotSent { .. }) => Err(Closed::NotSent),
            Err(RespError::Unknown(_)) => Err(Closed::Unknown),
        }
    }

    /// Sleeps for a random time around `about`. Writers and readers in lockstep would always
    /// observe the same phase of a write.
    pub(super) async fn pause(&mut self, about: Duration) {
        tokio::time::sleep(self.rng.random_range(about / 4..about * 7 / 4)).await;
    }

    /// Sends one command that is acknowledged by any reply that is no error.
    pub(super) async fn write(&mut self, command: &[String]) -> Outcome {
        match self.pipeline(&[command.to_vec()]).await {
            Ok(mut replies) => meaning(replies.pop().unwrap_or(Value::Nil)),
            Err(Closed::NotSent) => Outcome::Refused,
            Err(Closed::Unknown) => Outcome::Unknown,
        }
    }
}

/// What a reply to a write means whose value does not matter.
pub(super) fn meaning(reply: Value) -> Outcome {
    match reply {
        Value::Error(error) => error_means(&error),
        _ => Outcome::Answered(crate::history::Answer::Done),
    }
}

/// A command from its words.
pub(crate) fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}
