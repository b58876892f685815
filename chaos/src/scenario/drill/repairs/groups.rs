//! Consumer groups, which no cut-off file can bring back.

use crate::resp::Value;
use crate::scenario::drill::clients::PRELOADED;
use crate::scenario::drill::names::{AUTOMATIC, EAST, Name};
use crate::scenario::drill::{Drill, eventually};
use anyhow::{Context, Result, ensure};

/// Their slots are far from those that the clients write, so no counter restarts after a repair.
const STREAMS: u64 = 12;
const GROUP: &str = "workers";
const CONSUMER: &str = "alice";
/// The entry of each stream that is delivered and not acknowledged.
const PENDING: &str = "1-1";
const UNDELIVERED: &str = "2-1";

/// A preloaded key that shares its slot with a stream.
pub(super) fn key_beside_stream(number: u64) -> String {
    format!("{PRELOADED}:{}", number % STREAMS)
}

fn streams() -> Vec<String> {
    (0..STREAMS).map(|number| format!("{{{}}}:jobs", key_beside_stream(number))).collect()
}

fn bulk(text: &'static str) -> Value {
    Value::Bulk(text.into())
}

impl Drill<'_> {
    pub(super) async fn create_groups(&self) -> Result<()> {
        let (streams, mut creates, mut reads) = (streams(), Vec::new(), Vec::new());
        for key in streams.iter().map(String::as_str) {
            creates.extend([PENDING, UNDELIVERED].map(|id| ["XADD", key, id, "job", "v"]));
            creates.push(["XGROUP", "CREATE", key, GROUP, "0"]);
            reads.push(["XREADGROUP", "GROUP", GROUP, CONSUMER, "COUNT", "1", "STREAMS", key, ">"]);
        }
        self.send(EAST, AUTOMATIC, &creates).await?;
        self.send(EAST, AUTOMATIC, &reads).await?;
        for region in self.plan.regions {
            eventually(async || self.has_groups(region).await).await?;
        }
        Ok(())
    }

    /// Checks each stream's length, and its group's position and pending entry.
    pub(super) async fn has_groups(&self, region: Name) -> Result<()> {
        for key in streams() {
            let intact = self.has_group(region, &key).await;
            intact.with_context(|| format!("{region} lacks the consumer group of `{key}`"))?;
        }
        Ok(())
    }

    async fn has_group(&self, region: Name, key: &str) -> Result<()> {
        let length = self.send(region, AUTOMATIC, &[["XLEN", key]]).await?;
        ensure!(length == [Value::Int(2)], "XLEN answered {length:?}");
        let commands = [["XPENDING", key, GROUP], ["XINFO", "GROUPS", key]];
        let replies = self.send(region, AUTOMATIC, &commands).await?;
        let owners = Value::Array(vec![Value::Array(vec![bulk(CONSUMER), bulk("1")])]);
        let pending = Value::Array(vec![Value::Int(1), bulk(PENDING), bulk(PENDING), owners]);
        ensure!(replies[0] == pending, "XPENDING answered {:?}", replies[0]);
        // The last delivered ID is the only ID among a group's fields.
        let has_position =
            |it: &Value| matches!(it, Value::Array(all) if all.contains(&bulk(PENDING)));
        let is_in_place = matches!(&replies[1], Value::Array(all) if all.iter().any(has_position));
        ensure!(is_in_place, "XINFO GROUPS answered {:?}", replies[1]);
        Ok(())
    }
}
