//! The drill's Redis clients: the preloaded data, the load, and the reads that check them.

use super::Drill;
use super::check::Write;
use super::names::{HOMELESS, Name};
use crate::resp::{Client, Value};
use anyhow::{Context, Result, bail, ensure};
use rand::distr::{Alphanumeric, SampleString};
use std::time::Duration;

/// Hash tags in the upper and the lower half of the slots.
pub(super) const TAGS: [Name; 2] = ["a", "b"];
pub(super) const PRELOADED: &str = "preloaded";
pub(super) const KEYS: usize = 2000;
const VALUE_BYTES: usize = 512;
const PIPELINE_MAX: usize = 200;
/// Longer than the 5 s for which an opening home holds a write.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(8);
const WRITE_PAUSE: Duration = Duration::from_millis(80);
/// One write in so many is followed by `WAITDC`.
const CONFIRM_EVERY: usize = 5;

pub(super) fn numbered(prefix: &str) -> Vec<String> {
    (0..KEYS).map(|number| format!("{prefix}:{number}")).collect()
}

impl Drill<'_> {
    /// The Redis port of a region's node.
    pub(super) fn address(&self, region: &str) -> Result<String> {
        self.members(region).into_iter().find_map(|member| member.resp).context("no such region")
    }

    pub(super) async fn connect(&self, region: &str, namespace: &str) -> Result<Client> {
        let mut client = Client::connect(&self.address(region)?, REPLY_TIMEOUT).await?;
        let reply = client.call(&["SELECT", namespace]).await?;
        ensure!(matches!(reply, Value::Simple(_)), "SELECT {namespace} in {region}: {reply:?}");
        Ok(client)
    }

    /// Sends commands. An error reply is an error.
    pub(super) async fn send<const N: usize>(
        &self,
        region: &str,
        namespace: &str,
        commands: &[[&str; N]],
    ) -> Result<Vec<Value>> {
        let (mut client, mut replies) = (self.connect(region, namespace).await?, Vec::new());
        for batch in commands.chunks(PIPELINE_MAX) {
            replies.extend(client.pipeline(batch).await?);
            if let Some(error) = replies.iter().find(|reply| matches!(reply, Value::Error(_))) {
                bail!("{} in `{namespace}` of {region}: {error:?}", batch[0][0]);
            }
        }
        Ok(replies)
    }

    /// Writes `KEYS` keys whose values hardly compress.
    pub(super) async fn fill(&self, region: Name, namespace: Name, prefix: &str) -> Result<()> {
        let with_value = |key| (key, Alphanumeric.sample_string(&mut rand::rng(), VALUE_BYTES));
        let pairs: Vec<_> = numbered(prefix).into_iter().map(with_value).collect();
        let sets: Vec<[&str; 3]> = pairs.iter().map(|(key, value)| ["SET", key, value]).collect();
        self.send(region, namespace, &sets).await.map(drop)
    }

    /// Those of `keys` that a region lacks.
    pub(super) async fn missing(
        &self,
        region: &str,
        namespace: &str,
        keys: Vec<String>,
    ) -> Result<Vec<String>> {
        let reads: Vec<[&str; 2]> = keys.iter().map(|key| ["EXISTS", key]).collect();
        let replies = self.send(region, namespace, &reads).await?;
        let absent = keys.into_iter().zip(replies).filter(|(_, reply)| *reply != Value::Int(1));
        Ok(absent.map(|(key, _)| key).collect())
    }

    pub(super) async fn has_preloaded(&self, region: &str, namespace: &str) -> Result<()> {
        let missing = self.missing(region, namespace, numbered(PRELOADED)).await?.len();
        ensure!(missing == 0, "`{namespace}` of {region} lacks {missing} of {KEYS} preloaded keys");
        Ok(())
    }

    pub(super) async fn has_balance(&self, region: Name, namespace: Name) -> Result<()> {
        let balance = self.send(region, namespace, &[["GET", "balance"]]).await?[0].text();
        ensure!(
            balance.as_deref() == Some("500"),
            "the balance in `{namespace}` of {region} is {balance:?}, not 500"
        );
        Ok(())
    }

    pub(super) async fn accepts_writes(&self, region: &str, namespace: &str) -> Result<()> {
        self.send(region, namespace, &TAGS.map(|tag| ["SET", tag, "probe"])).await.map(drop)
    }

    /// A strict home counts although it refuses writes for lack of a standby.
    pub(super) async fn is_home(&self, region: &str, namespace: &str) -> Result<()> {
        match self.accepts_writes(region, namespace).await {
            Err(error) if error.to_string().contains("NOREPLICAS") => Ok(()),
            other => other,
        }
    }

    /// Waits until the clients must pause, or until they may go on.
    pub(super) async fn await_quiet(&self, is_quiet: bool) {
        // The sender outlives this call, so the wait cannot fail.
        self.is_quiet.subscribe().wait_for(|it| *it == is_quiet).await.ok();
    }

    /// Tries to write until the future is dropped, and logs each change of the outcome.
    pub(super) async fn keep_writing(&self, region: Name, namespace: Name) {
        let mut last = [String::new(), String::new()];
        for number in 0..usize::MAX {
            self.await_quiet(false).await;
            let (tag, last) = (TAGS[number % TAGS.len()], &mut last[number % TAGS.len()]);
            let result = self.write(region, namespace, tag, number).await;
            let outcome = result.map_or_else(|error| error.to_string(), |()| "accepted".into());
            if outcome != *last {
                self.log(format!("  writes to {region} {namespace} {{{tag}}}: {outcome}"));
                *last = outcome;
            }
            tokio::time::sleep(WRITE_PAUSE).await;
        }
    }

    async fn write(&self, region: Name, namespace: Name, tag: Name, number: usize) -> Result<()> {
        let mut client = self.connect(region, namespace).await?;
        // Without a home, an empty region may rightly overwrite it.
        if namespace != HOMELESS {
            client.call(&["SET", "balance", "0", "NX"]).await?;
        }
        let key = format!("{{{tag}}}:{namespace}:{region}:{number}");
        let counter = format!("{{{tag}}}:counter");
        let commands: [&[&str]; 4] =
            [&["MULTI"], &["SET", &key, "v"], &["INCR", &counter], &["EXEC"]];
        let sent = self.now();
        let reply = client.pipeline(&commands).await?.remove(3);
        let Value::Array(results) = &reply else { bail!(reply.text().unwrap_or_default()) };
        let [Value::Simple(_), Value::Int(counter)] = results[..] else { bail!("{results:?}") };
        let write =
            Write { region, namespace, tag, key, counter, sent, at: self.now(), confirmed: false };
        let index = self.history.borrow().writes.len();
        self.history.borrow_mut().writes.push(write);
        if number.is_multiple_of(CONFIRM_EVERY) {
            let peers = self.plan.regions.len() as i64 - 1;
            let reply = client.call(&["WAITDC", &peers.to_string(), "200"]).await?;
            self.history.borrow_mut().writes[index].confirmed = reply == Value::Int(peers);
        }
        Ok(())
    }
}
