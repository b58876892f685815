//! Bytes on the link per byte of keys and values, for JSON documents that one client writes one at
//! a time. The control writes the same kind of documents in pipelines, so that batches are large.
//!
//! A document has about 230 bytes, and a pipeline has 500. The figures are the bytes on the log
//! streams, and the UDP bytes through the relay.

use super::clusters::all_ok;
use super::{Bound, Figure, Linked, Method, turns};
use crate::vitals::metric;
use anyhow::{Context, Result};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::time::Instant;

const TARGET: f64 = 0.6;
/// The depth of the measurement, and of its control.
const PIPELINES: [usize; 2] = [1, 500];
/// A round ends after this many documents, if its time is not up before.
const DOCUMENTS_MAX: usize = 5000;
const SENT_METRIC: &str = "flotilla_link_sent_bytes_total";

/// Measures the bytes of the log streams, and all UDP payload that goes the same way.
pub async fn link_bytes(method: &Method, linked: &Linked) -> Result<Vec<Figure>> {
    let mut random = SmallRng::seed_from_u64(1);
    let (mut streams, mut datagrams): ([Vec<f64>; 2], [Vec<f64>; 2]) = Default::default();
    linked.drain().await?;
    for round in 0..method.config.rounds {
        for turn in turns(round, PIPELINES.len()) {
            let (pipeline, before) = (PIPELINES[turn], sent(linked).await?);
            let user_bytes = write(method, linked, pipeline, &mut random).await? as f64;
            linked.drain().await?;
            let after = sent(linked).await?;
            let [stream, udp] = [0, 1].map(|kind| (after[kind] - before[kind]) / user_bytes);
            let round = round + 1;
            (method.progress)(&format!("round {round} JSON P{pipeline}: {stream:.2} link bytes"));
            streams[turn].push(stream);
            datagrams[turn].push(udp);
        }
    }
    let figure = |id: &str, what: &str, [single, pipelined]: &[Vec<f64>; 2]| {
        let name = format!("{what} per user byte, JSON written one key at a time");
        Figure::beside(id, name, single, ("pipelined", pipelined))
    };
    Ok(vec![
        figure("link_bytes", "link bytes", &streams).with_target(Bound::AtMost(TARGET)),
        figure("udp_bytes", "UDP bytes", &datagrams),
    ])
}

/// Bytes per peer so far: in the log streams, and through the relay.
async fn sent(linked: &Linked) -> Result<[f64; 2]> {
    let streams = metric(&linked.source.syncer_metrics().await?, SENT_METRIC);
    let streams = streams.with_context(|| format!("the syncer does not report {SENT_METRIC}"))?;
    Ok([streams as f64 / linked.peers.len() as f64, linked.relayed_bytes() as f64])
}

/// Writes documents for one round, and returns the bytes of their keys and values.
async fn write(
    method: &Method,
    linked: &Linked,
    pipeline: usize,
    random: &mut SmallRng,
) -> Result<usize> {
    let mut client = linked.source.connect().await?;
    let (end, mut bytes) = (Instant::now() + method.config.duration, 0);
    for _ in 0..DOCUMENTS_MAX / pipeline {
        let sets: Vec<_> = (0..pipeline).map(|_| set_document(random)).collect();
        bytes += sets.iter().map(|[_, key, value]| key.len() + value.len()).sum::<usize>();
        all_ok(&client.pipeline(&sets).await?)?;
        if Instant::now() >= end {
            break;
        }
    }
    Ok(bytes)
}

/// A SET of a user record of about 230 bytes, with fixed field names and random values.
fn set_document(random: &mut SmallRng) -> [String; 3] {
    let mut pick = |words: &[&'static str]| words.choose(random).copied().unwrap_or_default();
    let name = pick(&["alice", "bruno", "chen", "dana", "emeka", "farah", "goran", "hana"]);
    let (country, plan) = (pick(&["BR", "DE", "IN", "JP", "US"]), pick(&["free", "pro", "team"]));
    let (theme, language) = (pick(&["dark", "light"]), pick(&["de", "en", "ja", "pt"]));
    let id = random.random_range(0..10_000_000);
    let document = serde_json::json!({
        "id": id,
        "name": name,
        "email": format!("{name}{id}@example.com"),
        "country": country,
        "plan": plan,
        "active": random.random_bool(0.9),
        "created_at": random.random_range(1_700_000_000..1_800_000_000),
        "login_count": random.random_range(0..1000),
        "settings": { "theme": theme, "language": language, "notifications": true },
    });
    ["SET".to_owned(), format!("bench:user:{id:07}"), document.to_string()]
}
