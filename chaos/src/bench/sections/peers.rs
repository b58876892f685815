//! One cluster beside its peers: writes against three Valkey nodes, and reads against one Redis.

use super::super::case::Command;
use super::super::kind::Kind;
use super::super::load::Target;
use super::super::session::STOP_TIMEOUT;
use super::{Bound, Figure, Method, PIPELINES, Region, case, per_second, turns, valkey};
use crate::process::Runner;
use anyhow::Result;

/// Targets for each of [`PIPELINES`].
const SET_TO_VALKEY: [f64; 2] = [1.8, 1.3];
const GET_TO_REDIS: [f64; 2] = [0.8, 0.7];

/// Measures SET and GET in `cluster`, which must hold the method's keys.
pub async fn peers(method: &Method, cluster: &Region) -> Result<Vec<Figure>> {
    let (runner, _deaths) = Runner::new();
    let figures = compare(method, cluster, &runner).await;
    runner.stop_all(STOP_TIMEOUT).await;
    figures
}

async fn compare(method: &Method, cluster: &Region, runner: &Runner) -> Result<Vec<Figure>> {
    let redis = super::super::peers::start(Kind::Redis, runner, &method.config).await?;
    let mut servers = vec![("flotilla", cluster.target()), ("redis", redis.targets[0].clone())];
    let mut valkey_name = valkey::MISSING;
    if let Some(program) = &method.valkey {
        servers.push(("valkey", valkey::start(program, runner, &method.config.dir).await?));
        valkey_name = "three Valkey nodes with WAITAOF";
    }
    for (name, target) in &servers[1..] {
        method.fill(name, target).await?;
    }
    let mut figures = Vec::new();
    for (place, pipeline) in PIPELINES.into_iter().enumerate() {
        let [own, redis, valkey] = rates(method, &servers, Command::Set, pipeline).await?;
        let set = |peer: &str, control: (&str, &[f64])| {
            let name = format!("SET/s, pipeline {pipeline}");
            Figure::beside(format!("set_p{pipeline}_{peer}"), name, &own, control)
        };
        let target = Bound::RatioAtLeast(SET_TO_VALKEY[place]);
        figures.push(set("valkey", (valkey_name, &valkey)).with_target(target));
        figures.push(set("redis", ("one Redis", &redis)));
    }
    for (place, pipeline) in PIPELINES.into_iter().enumerate() {
        let [own, redis, _] = rates(method, &servers[..2], Command::Get, pipeline).await?;
        let (id, name) = (format!("get_p{pipeline}_redis"), format!("GET/s, pipeline {pipeline}"));
        let figure = Figure::beside(id, name, &own, ("one Redis", &redis));
        figures.push(figure.with_target(Bound::RatioAtLeast(GET_TO_REDIS[place])));
    }
    Ok(figures)
}

/// Commands per second of up to three servers, round by round.
async fn rates(
    method: &Method,
    servers: &[(&str, Target)],
    command: Command,
    pipeline: usize,
) -> Result<[Vec<f64>; 3]> {
    let (case, mut rates) = (case(command, pipeline), <[Vec<f64>; 3]>::default());
    for round in 0..method.config.rounds {
        for place in turns(round, servers.len()) {
            let (name, target) = &servers[place];
            let rate = per_second(&method.closed(target, case).await?);
            (method.progress)(&format!("round {} {case} {name}: {rate:.0}/s", round + 1));
            rates[place].push(rate);
        }
    }
    Ok(rates)
}
