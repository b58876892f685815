//! The clients of one namespace's model. They may run at once, and may be dropped at any time.

use super::choice::SHORT_TTL_MS;
use super::comparison::Comparison;
use super::namespace::{Mode, Model, Port};
use super::pair::Region;
use super::read::read;
use crate::checkers::exactly_once::Outcome;
use crate::resp::{Client, Value};
use anyhow::{Context, Result, bail, ensure};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant, UNIX_EPOCH};
use tokio::time::sleep;

/// Longer than a forwarding port tries to send a write, and then waits for the answer.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause after a write. It grows by as much for every `UNREPLICATED_STEP` writes that no other
/// region has, so that an accident finds writes of every kind, but exempts few keys.
const WRITE_PAUSE: Duration = Duration::from_millis(30);
const UNREPLICATED_STEP: u32 = 4;
/// The pause after a refusal or a lost connection, and between two surveys.
const RETRY_PAUSE: Duration = Duration::from_millis(300);
/// Status reports within this time if writes do not arrive.
const STATUS_DELAY_MS: u64 = 10_000;
/// The pairs that one survey reads.
const SURVEY_MAX: usize = 48;
/// How many pairs a client may pass over for each write that it is asked for.
const PICKS_PER_WRITE_MAX: usize = 100;

/// The model of a namespace, with its clients. An address is that of a node in the named region.
pub struct Workload {
    namespace: String,
    regions: Vec<String>,
    model: Mutex<Model>,
    began: Instant,
    began_ms: u64,
}

impl Workload {
    /// All keys have `prefix` in their hash tags, and must be new.
    pub fn new(seed: u64, namespace: &str, prefix: &str, regions: &[&str], mode: Mode) -> Workload {
        let regions = Vec::from_iter(regions.iter().map(|it| (*it).to_owned()));
        let began_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        Workload {
            namespace: namespace.to_owned(),
            model: Mutex::new(Model::new(seed, prefix, regions.clone(), mode, began_ms)),
            regions,
            began: Instant::now(),
            began_ms,
        }
    }

    /// The name of its namespace.
    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    fn ms(&self, at: Instant) -> u64 {
        self.began_ms + at.saturating_duration_since(self.began).as_millis() as u64
    }

    fn now_ms(&self) -> u64 {
        self.ms(Instant::now())
    }

    fn region(&self, name: &str) -> Region {
        let index = self.regions.iter().position(|it| it == name);
        index.unwrap_or_else(|| panic!("the model has no region `{name}`"))
    }

    async fn connect(&self, address: &str) -> Result<Client> {
        let mut client = Client::connect(address, REPLY_TIMEOUT).await?;
        let reply = client.call(&["SELECT", &self.namespace]).await?;
        ensure!(matches!(reply, Value::Simple(_)), "SELECT {}: {reply:?}", self.namespace);
        Ok(client)
    }

    /// Creates so many keys in a region that accepts writes.
    pub async fn create_keys(&self, region: &str, address: &str, count: usize) -> Result<()> {
        let (region, mut client) = (self.region(region), self.connect(address).await?);
        for _ in 0..count {
            let pair = self.model.lock().add_pair();
            self.write(&mut client, (pair, region), (0, Port::Plain), false).await?;
        }
        Ok(())
    }

    /// Makes so many writes on a region's plain port. Any error reply is an error.
    pub async fn change_keys(&self, region: &str, address: &str, count: usize) -> Result<()> {
        let (index, mut client) = (self.region(region), self.connect(address).await?);
        let mut written = 0;
        for _ in 0..count * PICKS_PER_WRITE_MAX {
            written += usize::from(self.change(&mut client, index, Port::Plain).await?);
            if written == count {
                return Ok(());
            }
        }
        bail!("{region} shows so few keys as expected that only {written} could be written")
    }

    /// Tries to write until the future is dropped. The client rests while there is no `address`.
    pub async fn keep_writing(
        &self,
        region: &str,
        port: Port,
        address: impl Fn() -> Option<String>,
    ) {
        let region = self.region(region);
        loop {
            if let Some(first) = address()
                && let Ok(mut client) = self.connect(&first).await
            {
                // The model has the outcome of a write that failed.
                while address().as_ref() == Some(&first)
                    && self.change(&mut client, region, port).await.is_ok()
                {
                    let unreplicated = self.model.lock().unreplicated(region) as u32;
                    sleep(WRITE_PAUSE * (1 + unreplicated / UNREPLICATED_STEP)).await;
                }
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Picks a pair, and returns whether the region's state allowed a write to it.
    async fn change(&self, client: &mut Client, region: Region, port: Port) -> Result<bool> {
        let pair = self.model.lock().pick().context("all keys are retired")?;
        // A forwarded write may otherwise reach a home that lacks what this region has shown.
        let must_watch = port == Port::Forwarding && !self.model.lock().is_everywhere(pair);
        if must_watch {
            let [first, second] = self.model.lock().keys(pair);
            let reply = client.call(&["WATCH", &first, &second]).await?;
            ensure!(matches!(reply, Value::Simple(_)), "WATCH: {reply:?}");
        }
        let is_written = match self.progress(client, (pair, region), port).await? {
            Some(progress) => {
                self.write(client, (pair, region), (progress, port), must_watch).await?
            }
            None => false,
        };
        if must_watch && !is_written {
            client.call(&["UNWATCH"]).await?;
        }
        Ok(is_written)
    }

    async fn write(
        &self,
        client: &mut Client,
        (pair, region): (usize, Region),
        basis: (usize, Port),
        is_watched: bool,
    ) -> Result<bool> {
        let begun = self.model.lock().begin((pair, region), basis, self.now_ms());
        let Some(commands) = begun else { return Ok(false) };
        let result = send(client, &commands, is_watched).await;
        let outcome = match &result {
            Ok(true) => Outcome::Acknowledged(basis.0),
            Ok(false) => Outcome::Refused,
            Err((outcome, _)) => *outcome,
        };
        self.model.lock().finish(pair, outcome, self.now_ms());
        match result {
            Ok(_) => Ok(true),
            Err((_, error)) => bail!("{commands:?} in {}: {error}", self.regions[region]),
        }
    }

    /// How many writes of a pair a client sees. A forwarding port may read at the home, and so proves
    /// nothing about its region's copy.
    async fn progress(
        &self,
        client: &mut Client,
        (pair, region): (usize, Region),
        port: Port,
    ) -> Result<Option<usize>> {
        if port == Port::Plain {
            return Ok(self.observe(client, region, &[pair]).await?[0]);
        }
        let keys = self.model.lock().keys(pair);
        let states = read(client, &[keys]).await?;
        Ok(self.model.lock().pairs[pair].progress(region, &states[0]))
    }

    /// Returns how many writes of each pair the region shows, if its state is one of the replay.
    async fn observe(
        &self,
        client: &mut Client,
        region: Region,
        pairs: &[usize],
    ) -> Result<Vec<Option<usize>>> {
        let keys = Vec::from_iter(pairs.iter().map(|pair| self.model.lock().keys(*pair)));
        let sent_ms = self.now_ms();
        let states = read(client, &keys).await?;
        let (during, mut model) = (sent_ms..=self.now_ms(), self.model.lock());
        let observe = |(pair, seen)| model.observe((pair, region), seen, during.clone());
        Ok(pairs.iter().copied().zip(&states).map(observe).collect())
    }

    /// Looks for all writes that a region has not shown yet, and returns how many pairs still have
    /// some. Once a region has shown a write, the loss of its origin no longer excuses it.
    pub async fn survey(&self, region: &str, address: &str) -> Result<usize> {
        self.survey_some(self.region(region), address, usize::MAX).await
    }

    /// Surveys a few pairs at a time, until the future is dropped.
    pub async fn keep_surveying(&self, region: &str, address: impl Fn() -> Option<String>) {
        loop {
            if let Some(address) = address() {
                // A region that is down or loading shows nothing.
                self.survey_some(self.region(region), &address, SURVEY_MAX).await.ok();
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn survey_some(&self, region: Region, address: &str, most: usize) -> Result<usize> {
        let pairs = self.model.lock().missing_in(region, most);
        if !pairs.is_empty() {
            self.observe(&mut self.connect(address).await?, region, &pairs).await?;
        }
        let model = self.model.lock();
        Ok(pairs.iter().filter(|pair| model.pairs[**pair].is_missing_in(region)).count())
    }

    /// Leaves some keys untouched for good, and wakes others up.
    pub fn end_phase(&self) {
        self.model.lock().end_phase();
    }

    /// Records that what a region stored in this time is gone.
    pub fn note_loss(&self, region: &str, lost: RangeInclusive<Instant>) {
        self.model.lock().lose(self.region(region), self.ms(*lost.start())..=self.ms(*lost.end()));
    }

    /// Records that the status is healthy, and that all cut-off files so far will be kept.
    pub fn note_recovery(&self) {
        self.model.lock().secure(self.now_ms().saturating_sub(STATUS_DELAY_MS));
    }

    /// Records that a region has fenced one that has fenced it too.
    pub fn note_mutual_fence(&self, region: &str) {
        self.model.lock().fence_each_other(self.region(region));
    }

    /// Compares every region with the model, once no write is in flight or on a link. `addresses`
    /// are in the order of the regions. `skipped` has the keys that `cut-off apply` has named.
    pub async fn compare(
        &self,
        addresses: &[String],
        skipped: &BTreeSet<String>,
    ) -> Result<Comparison> {
        ensure!(addresses.len() == self.regions.len(), "each region needs an address");
        let keys = {
            let model = self.model.lock();
            Vec::from_iter((0..model.pairs.len()).map(|pair| model.keys(pair)))
        };
        // The last short expiry must have passed.
        sleep(Duration::from_millis(SHORT_TTL_MS + 1)).await;
        let mut seen = Vec::new();
        for (region, address) in self.regions.iter().zip(addresses) {
            let states = async { read(&mut self.connect(address).await?, &keys).await };
            seen.push(states.await.with_context(|| format!("`{}` of {region}", self.namespace))?);
        }
        let mut comparison = self.model.lock().compare(&seen, skipped);
        for violation in &mut comparison.violations {
            violation.what.insert_str(0, &format!("in `{}`, ", self.namespace));
        }
        Ok(comparison)
    }
}

/// Whether a reply tells the client that its command has found nothing to change. A rewind can
/// remove the key between a client's read and its write, since a port holds the write meanwhile.
pub(super) fn found_nothing(command: &[String], reply: &Value) -> bool {
    match (command[0].as_str(), reply) {
        ("HDEL" | "SREM" | "ZREM" | "LREM" | "XDEL" | "SMOVE", Value::Int(0)) => true,
        ("DEL" | "PERSIST" | "PEXPIREAT", Value::Int(0)) => true,
        ("GETDEL" | "LPOP" | "LMOVE", Value::Nil) => true,
        ("ZPOPMIN", Value::Array(popped)) => popped.is_empty(),
        ("HPERSIST" | "HPEXPIREAT", Value::Array(fields)) => matches!(fields[..], [Value::Int(-2)]),
        _ => false,
    }
}

/// Sends one command, or several as a transaction, and returns whether that may have changed a key.
/// A failure comes with its outcome.
async fn send(
    client: &mut Client,
    commands: &[Vec<String>],
    is_watched: bool,
) -> Result<bool, (Outcome, String)> {
    let mut commands = commands.to_vec();
    if commands.len() > 1 || is_watched {
        // After a refused `MULTI`, the commands would run one by one.
        match client.call(&["MULTI"]).await {
            Ok(Value::Simple(_)) => commands.push(vec!["EXEC".to_owned()]),
            other => return Err((Outcome::Refused, format!("MULTI: {other:?}"))),
        }
    }
    let failed = |error: String| (Outcome::of_error(&error), error);
    let is_error = |reply: &Value| matches!(reply, Value::Error(_));
    match client.pipeline(&commands).await.map_err(|error| failed(error.to_string()))?.pop() {
        Some(reply) if is_error(&reply) => Err(failed(reply.text().unwrap_or_default())),
        Some(Value::Nil) if commands.len() > 1 => Err((Outcome::Refused, "EXEC: nil".to_owned())),
        Some(Value::Array(replies)) if replies.iter().any(is_error) => {
            Err((Outcome::Unexpected, format!("{replies:?}")))
        }
        Some(Value::Array(replies)) if commands.len() > 1 => {
            Ok(!commands.iter().zip(&replies).all(|(command, it)| found_nothing(command, it)))
        }
        reply => Ok(!reply.is_some_and(|it| found_nothing(&commands[0], &it))),
    }
}
