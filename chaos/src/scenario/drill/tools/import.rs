//! Imports across a failover, from a Redis that the drill starts.
//!
//! It needs `redis-server` 7.0 or later in `PATH`.

use super::PAUSE;
use super::run::OUTAGE_TIME;
use super::writers::{JOB, Lines, VALUE};
use crate::process::HeldPort;
use crate::resp::{Client, Value};
use crate::scenario::drill::automatic::FAILBACK;
use crate::scenario::drill::check::SUCCESS_IS_WHOLE;
use crate::scenario::drill::clients::{KEYS, REPLY_TIMEOUT, numbered};
use crate::scenario::drill::names::{EAST, Name, WEST};
use crate::scenario::drill::step::Step;
use crate::scenario::drill::{Drill, eventually};
use anyhow::{Context, Result, ensure};
use std::cell::Cell;
use std::path::Path;
use tokio::process::{Child, Command};
use tokio::time::sleep;

/// The clients' keys stay, and no comparison makes up for a loss that the importer has missed.
const OPTIONS: &str = "--merge --no-compare --timeout 10s";
const FIRST_VALUE: &str = "old";
const CUTOVER: &str = "import --cutover";

/// The source. Dropping it kills the process.
struct Redis {
    address: String,
    _process: Child,
}

impl Redis {
    async fn start(dir: &Path) -> Result<Redis> {
        let address = HeldPort::any()?.address();
        let mut command = Command::new("redis-server");
        command.args(["--bind", "127.0.0.1", "--port"]).arg(address.port().to_string());
        command.args(["--save", "", "--repl-diskless-sync-delay", "0", "--logfile", "redis.log"]);
        let process = command.current_dir(dir).kill_on_drop(true).spawn();
        let process = process.context("cannot run redis-server, which the imports need")?;
        let own = format!("process_id:{}", process.id().context("redis-server has exited")?);
        let redis = Redis { address: address.to_string(), _process: process };
        eventually(async || {
            let info = redis.call(&["INFO", "server"]).await?.text().unwrap_or_default();
            ensure!(info.lines().any(|it| it == own), "another server has taken {address}");
            Ok(())
        })
        .await?;
        Ok(redis)
    }

    async fn call(&self, command: &[&str]) -> Result<Value> {
        let reply = Client::connect(&self.address, REPLY_TIMEOUT).await?.call(command).await?;
        ensure!(!matches!(reply, Value::Error(_)), "{} in Redis: {reply:?}", command[0]);
        Ok(reply)
    }

    async fn set(&self, keys: &[String], value: &str) -> Result<()> {
        let mut command = vec!["MSET"];
        command.extend(keys.iter().flat_map(|key| [key.as_str(), value]));
        self.call(&command).await.map(drop)
    }
}

impl Drill<'_> {
    fn importer(&self, from: &str, home: Name) -> Result<String> {
        Ok(format!("import --from {from} --to redis://{} {OPTIONS}", self.address(home)?))
    }

    pub(super) async fn import_across(&self, loss: &[Step]) -> Result<()> {
        let redis = Redis::start(self.dir).await?;
        redis.set(&numbered(JOB), VALUE).await?;
        redis.call(&["SAVE"]).await?;
        let (first, resume) = (self.importer("dump.rdb", EAST)?, self.importer("dump.rdb", WEST)?);
        let again = format!("{resume} --restart");
        let lines =
            Lines { first: &first, resume: Some(&resume), again: &again, after_rejoin: None };
        self.write_across(lines, loss).await
    }

    /// The source changes while east is cut off. With an odd seed it also changes after the
    /// takeover, and the cut-over is in west. Otherwise no refused write reveals the failover.
    pub(super) async fn follow_import_across(&self, loss: &[Step]) -> Result<()> {
        let (redis, jobs) = (Redis::start(self.dir).await?, numbered(JOB));
        redis.set(&jobs, FIRST_VALUE).await?;
        let (from, home) = (format!("redis://{} --follow", redis.address), Cell::new(EAST));
        let ends_in_east = self.plan.seed.is_multiple_of(2);
        let (early, late) = jobs.split_at(if ends_in_east { KEYS } else { KEYS / 2 });
        let importer = async {
            while self.tool_within(&self.importer(&from, home.get())?, OUTAGE_TIME).await.is_none()
            {
                sleep(PAUSE).await;
            }
            anyhow::Ok(())
        };
        let operator = async {
            self.await_jobs(Some(FIRST_VALUE)).await?;
            self.begin_loss().await?;
            self.cut(EAST)?;
            redis.set(early, VALUE).await?;
            self.take_steps(loss, false).await?;
            if ends_in_east {
                self.return_home().await?;
                return self.repeat(CUTOVER).await.map(drop);
            }
            home.set(WEST);
            redis.set(late, VALUE).await?;
            self.take_steps(&[Step::Start(EAST), Step::AwaitStandby], false).await?;
            self.repeat(CUTOVER).await?;
            self.must_run(FAILBACK).await
        };
        tokio::select! {
            finished = operator => finished?,
            Err(error) = importer => return Err(error),
        }
        self.check(SUCCESS_IS_WHOLE, self.await_jobs(Some(VALUE)).await);
        Ok(())
    }
}
