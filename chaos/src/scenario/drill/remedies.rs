//! Follows the remedies of `flotilla status --json` until all is healthy: with `flotilla recover`
//! where that can finish the job, and otherwise word for word.

use super::Drill;
use super::check::PassedOver;
use super::commands::{RECOVER, REFUSED, TIMED_OUT, word_after};
use super::damaged::failover_views;
use super::names::{EAST, HOMELESS, WITNESS};
use super::plan::create;
use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;
use serde_json::Value as Json;
use std::collections::BTreeSet;
use std::future::pending;
use std::time::{Duration, Instant};

const REMEDIES_MAX: usize = 12;
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(120);
/// The same while a fault lasts. The time covers the wait for a takeover.
const REMEDIES_IN_OUTAGE_MAX: usize = 3;
const OUTAGE_TIME_MAX: Duration = Duration::from_secs(30);
/// Long enough for status to notice a fault, or its end.
const NOTICE_TIME: Duration = Duration::from_secs(3);
/// How long status must say the same before the operator acts on it.
const STEADY: Duration = Duration::from_secs(2);
const POLL_PERIOD: Duration = Duration::from_millis(500);
/// The command that status names for an unfinished restore.
const ROLLBACK: &str = "restore --rollback";
/// The command that status names for an unfinished split.
const SPLIT: &str = "`flotilla namespace split ";
/// The remedies that are left to `recover`.
const RECOVERABLE: [&str; 3] = ["failback", "link rejoin", "link resume"];
/// A crisis with these words names no command, but a procedure in the manual.
const NO_WHOLE_COPY: &str = "No copy has everything";
/// A crisis with these words asks for the lost home only if no standby takes over.
const AWAIT_TAKEOVER: &str = "Wait for a takeover";
/// What follows these words in a problem is for a member that never returns.
const LAST_RESORTS: [&str; 2] = ["permanently lost", "last resort"];

#[derive(Debug, Clone, PartialEq)]
enum Advice {
    Healthy,
    /// Unhealthy without a crisis.
    Repair,
    /// This region has an unfinished restore, and there is no crisis.
    EndRestore(String),
    /// Every problem asks to repeat a split, which is left to the plan.
    RepeatSplit,
    Follow(Crisis),
}

/// It omits the text, which may change while the crisis stays the same.
#[derive(Debug, Clone, PartialEq, Deserialize)]
struct Crisis {
    kind: String,
    namespaces: Vec<String>,
    remedy: Remedy,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
struct Remedy {
    start: Option<String>,
    command: Option<Vec<String>>,
}

/// The last advice, and since when status has given it.
type LastAdvice = Option<(Advice, Instant)>;

fn problems(status: &Json) -> impl Iterator<Item = &str> {
    let clusters = status["clusters"].as_array().into_iter().flatten();
    clusters.filter_map(|it| it["problems"].as_array()).flatten().filter_map(Json::as_str)
}

fn needs_only_a_split(status: &Json) -> bool {
    problems(status).next().is_some() && problems(status).all(|it| it.contains(SPLIT))
}

/// The commands in the problems of `status --json`, except those that use force, never end, or have
/// a placeholder.
pub(super) fn commands_in_problems(status: &Json) -> Vec<String> {
    let mut lines = Vec::new();
    for problem in problems(status) {
        let parts = problem.split('`');
        let parts = parts.take_while(|part| !LAST_RESORTS.iter().any(|it| part.contains(*it)));
        for line in parts.filter_map(|it| it.strip_prefix("flotilla ")).map(str::to_owned) {
            let is_skipped = line.contains("--force")
                || line.contains("--watch")
                || line.contains(char::is_uppercase);
            if !is_skipped && !lines.contains(&line) {
                lines.push(line);
            }
        }
    }
    lines
}

impl Drill<'_> {
    /// Runs each command that the problems name for `STEADY`. It may refuse, but must lose nothing.
    pub(super) async fn follow_problems(&self) -> Result<()> {
        let lines = commands_in_problems(&self.status().await?);
        for line in lines {
            tokio::time::sleep(STEADY).await;
            if commands_in_problems(&self.status().await?).contains(&line) {
                self.undisturbed(&line).await?;
            }
        }
        Ok(())
    }

    /// Follows the first crisis, unless that is a failover from a home that status reports as
    /// alone. Such a failover announces a loss, and the manual says to bring the home back instead.
    pub(super) async fn follow_crisis(&self) -> Result<()> {
        let status = self.status().await?;
        let Some(first) = status["crises"].get(0) else { return Ok(()) };
        self.log(format!("status: {first}"));
        let was_alone = failover_views(&status).any(|it| it["home"] == EAST && it["alone"] == true);
        if was_alone && first["remedy"]["command"][0] == "failover" {
            self.log("no failover: the home was alone");
            return Ok(());
        }
        self.follow(Crisis::deserialize(first)?.remedy).await
    }

    /// Follows the remedies until one needs a lost site, or has not helped.
    pub(super) async fn follow_remedies_in_outage(&self) -> Result<()> {
        tokio::time::sleep(NOTICE_TIME).await;
        let (began, mut last, mut followed) = (Instant::now(), None, Vec::new());
        while began.elapsed() < OUTAGE_TIME_MAX && followed.len() < REMEDIES_IN_OUTAGE_MAX {
            let Some((advice, text)) = self.steady_advice(&mut last).await? else { continue };
            let Advice::Follow(Crisis { remedy, .. }) = advice else { break };
            if text.contains(AWAIT_TAKEOVER) || remedy == Remedy::default() {
                continue;
            }
            if remedy.start.is_some() || followed.contains(&remedy) {
                break;
            }
            followed.push(remedy.clone());
            self.follow(remedy).await?;
            last = None;
        }
        Ok(())
    }

    pub(super) async fn follow_remedies(&self) -> Result<()> {
        let (began, mut last, mut followed) = (Instant::now(), None, 0);
        while began.elapsed() < RECOVERY_TIME_MAX {
            let Some((advice, text)) = self.steady_advice(&mut last).await? else { continue };
            let is_broken = !self.faults.borrow().is_empty();
            let lacks_namespace = !self.faults.borrow().lack_homeless.is_empty();
            match advice {
                Advice::Follow(crisis) if crisis.remedy != Remedy::default() => {
                    ensure!(followed < REMEDIES_MAX, "not healthy after {REMEDIES_MAX} remedies");
                    followed += 1;
                    self.follow(crisis.remedy).await?;
                }
                Advice::Follow(_) if text.contains(NO_WHOLE_COPY) => self.combine_copies().await?,
                Advice::Healthy | Advice::Repair | Advice::EndRestore(_) | Advice::RepeatSplit
                    if is_broken =>
                {
                    self.log("restart and heal everything");
                    for region in self.plan.regions {
                        self.start(region).await?;
                    }
                }
                Advice::Healthy | Advice::Repair if lacks_namespace => {
                    self.create_homeless().await?
                }
                Advice::EndRestore(region) => {
                    self.undisturbed(&format!("{ROLLBACK} --cluster {region}")).await?;
                }
                Advice::Healthy => {
                    self.note_recovery();
                    return Ok(());
                }
                Advice::RepeatSplit => return Ok(()),
                Advice::Follow(_) | Advice::Repair => continue,
            }
            last = None;
        }
        bail!("not healthy after {RECOVERY_TIME_MAX:?} and {followed} remedies")
    }

    /// Asks status once more. Returns its advice if that has been the same for `STEADY`.
    async fn steady_advice(&self, last: &mut LastAdvice) -> Result<Option<(Advice, String)>> {
        tokio::time::sleep(POLL_PERIOD).await;
        self.check_processes()?;
        let (advice, text) = self.advice().await?;
        match last {
            Some((known, since)) if *known == advice => {
                Ok((since.elapsed() >= STEADY).then_some((advice, text)))
            }
            _ => {
                self.log(format!("status: {advice:?} {text}"));
                *last = Some((advice, Instant::now()));
                Ok(None)
            }
        }
    }

    /// The manual's step after the rejoin of a wiped region. No crisis names it.
    async fn create_homeless(&self) -> Result<()> {
        let regions = std::mem::take(&mut self.faults.borrow_mut().lack_homeless);
        for region in regions {
            self.must_run(&create(HOMELESS, region, false)).await?;
            super::eventually(async || self.has_preloaded(region, HOMELESS).await).await?;
        }
        Ok(())
    }

    pub(super) async fn status(&self) -> Result<Json> {
        let output = self.execute("status --json", pending::<()>()).await?;
        std::fs::write(self.dir.join("last-status.json"), &output.stdout)?;
        serde_json::from_slice(&output.stdout)
            .with_context(|| format!("status printed no JSON: {output:?}"))
    }

    /// The advice, and the text of its crisis or problems.
    async fn advice(&self) -> Result<(Advice, String)> {
        let status = self.status().await?;
        Ok(match status["crises"].get(0) {
            Some(first) => (Advice::Follow(Crisis::deserialize(first)?), first["text"].to_string()),
            None if status["healthy"] == true => (Advice::Healthy, String::new()),
            None if needs_only_a_split(&status) => (Advice::RepeatSplit, String::new()),
            None => {
                let mut clusters = status["clusters"].as_array().into_iter().flatten();
                let restoring = clusters.find(|it| it["problems"].to_string().contains(ROLLBACK));
                let region = restoring.and_then(|it| it["map"]["name"].as_str());
                let text = Vec::from_iter(problems(&status)).join("; ");
                (region.map_or(Advice::Repair, |it| Advice::EndRestore(it.into())), text)
            }
        })
    }

    async fn follow(&self, remedy: Remedy) -> Result<()> {
        if let Some(region) = &remedy.start {
            self.log(format!("start {region}"));
            if region == WITNESS {
                self.bring_back(WITNESS).await?;
            } else {
                self.bring_back(self.region(region)?).await?;
                self.await_pd(region).await?;
            }
        }
        if let Some(line) = remedy.command.map(|words| words.join(" ")) {
            let may_force = self.history.borrow().may_need_force();
            ensure!(may_force || !line.contains("--force"), "the remedy `{line}` uses force");
            self.compare_copies(&line).await;
            let line = if self.can_recover(&line) { RECOVER } else { line.as_str() };
            let code = self.undisturbed(line).await?;
            self.end_phase();
            ensure!([0, REFUSED, TIMED_OUT].contains(&code), "`{line}` exited with {code}");
        }
        Ok(())
    }

    /// Before an advised failover, notes each running region that has a better copy than its
    /// target.
    async fn compare_copies(&self, line: &str) {
        let target = word_after(line, "--to").filter(|_| line.starts_with("failover"));
        let Some(target) = target else { return };
        let mut writes = self.history.borrow().writes.clone();
        writes.retain(|it| it.namespace != HOMELESS);
        let lacks = async |region: &str| {
            let mut all = BTreeSet::new();
            for namespace in self.plan.namespaces.iter().filter(|it| **it != HOMELESS) {
                let keys = writes.iter().filter(|it| it.namespace == *namespace);
                let keys = keys.map(|it| it.key.clone()).collect();
                all.extend(self.missing(region, namespace, keys).await.ok()?);
            }
            Some(all)
        };
        for &region in self.plan.regions.iter().filter(|it| **it != target && self.is_intact(it)) {
            // The target is read last, so that it has had more time to catch up.
            if let Some(other) = lacks(region).await
                && let Some(own) = lacks(target).await
                && other.is_subset(&own)
            {
                let passed = PassedOver { line: line.to_owned(), region, keys: &own - &other };
                self.log(format!("{region} has {} writes more than {target}", passed.keys.len()));
                self.history.borrow_mut().passed_over.push(passed);
            }
        }
    }

    /// While anything is still broken, `recover` would only wait for the drill to repair it. It
    /// leaves a namespace without a home to the operator after a fence.
    fn can_recover(&self, line: &str) -> bool {
        let faults = self.faults.borrow();
        faults.is_empty()
            && faults.injected.is_none()
            && !self.plan.namespaces.contains(&HOMELESS)
            && RECOVERABLE.iter().any(|it| line.starts_with(it))
    }

    async fn await_pd(&self, region: &str) -> Result<()> {
        super::eventually(async || self.world.groups(region).await.map(drop)).await
    }
}
