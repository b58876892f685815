//! Job queues and a lock run in both regions, and know only their local forwarding port.
//!
//! The programs are `tests/frameworks/forwarding_*`. They append `EVENT JOB` lines to a ledger,
//! which is a file, so the evidence does not depend on the store. A job's name is
//! `PRODUCER:QUEUE:MILLISECONDS`.

use super::{REGIONS, await_standby, await_writes};
use crate::harness::{Demo, Redis, alone, eventually};
use crate::redis::frameworks::Program;
use flotilla_base::clock::wall_ms;
use std::collections::BTreeSet;
use std::path::PathBuf;

/// The home's workers win most jobs of `shared`, so each region also serves a queue of its own.
/// No worker serves `kept`, so only the store could lose its jobs.
const QUEUES: &str = "east,west,shared,kept";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Framework {
    BullMq,
    Celery,
    Sidekiq,
    Lock,
}

impl Framework {
    fn program(self) -> (&'static str, &'static str) {
        match self {
            Framework::BullMq => ("node", "forwarding_bullmq.js"),
            Framework::Celery => ("python3", "forwarding_celery.py"),
            Framework::Sidekiq => ("ruby", "forwarding_sidekiq.rb"),
            Framework::Lock => ("python3", "forwarding_lock.py"),
        }
    }

    /// A text that names each job in the queue `kept`, or each lock that is never released.
    fn kept(self, redis: &mut Redis) -> String {
        let mut list = |key: &str| redis.call(&["LRANGE", key, "0", "-1"]);
        match self {
            Framework::BullMq => {
                let ids = list("bull:kept:wait");
                let name = |id: &str| redis.call(&["HGET", &format!("bull:kept:{id}"), "name"]);
                ids.split(' ').map(name).collect()
            }
            Framework::Celery => list("kept"),
            Framework::Sidekiq => list("queue:kept"),
            Framework::Lock => redis.call(&["KEYS", "lock:*"]),
        }
    }
}

/// A framework's programs in both regions.
struct Application {
    framework: Framework,
    ledger: PathBuf,
    programs: [Program; 2],
}

impl Application {
    fn start(demo: &Demo, framework: Framework) -> Application {
        let ledger = demo.file(&format!("{framework:?}.ledger"));
        std::fs::write(&ledger, "").unwrap();
        let programs = REGIONS.map(|region| {
            let address = demo.address(region, 0, "forwarding");
            let log = ledger.with_extension(region);
            let [region, queues, path] =
                [region, QUEUES, ledger.to_str().unwrap()].map(String::from);
            let env = [
                ("FIRST_NODE", &address),
                ("SECOND_NODE", &address),
                ("REGION", &region),
                ("QUEUES", &queues),
                ("LEDGER", &path),
            ];
            Program::with_env(framework.program(), &env, log)
        });
        Application { framework, ledger, programs }
    }

    fn recorded(&self, event: &str) -> BTreeSet<String> {
        let ledger = std::fs::read_to_string(&self.ledger).unwrap();
        let lines = ledger.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
        let entries = lines.filter_map(|line| line.split_once(' '));
        entries.filter(|entry| entry.0 == event).map(|entry| entry.1.to_owned()).collect()
    }

    fn output(&self) -> String {
        let [east, west] = self.programs.each_ref().map(Program::output);
        format!("\n--- east\n{east}\n--- west\n{west}")
    }

    /// Waits until a job that `producer` added to `queue` after `since_ms` is complete.
    fn completes_job(&self, producer: &str, queue: &str, since_ms: u64, phase: &str) {
        let event = if self.framework == Framework::Celery { "answered" } else { "ran" };
        let prefix = format!("{producer}:{queue}:");
        eventually(&format!("{:?} completes {prefix}* after {phase}", self.framework), || {
            let jobs = self.recorded(event);
            let times =
                jobs.iter().filter_map(|job| job.strip_prefix(&prefix)?.parse::<u64>().ok());
            if times.max() > Some(since_ms) { Ok(()) } else { Err(self.output()) }
        });
    }

    /// Checks the jobs that were acknowledged so far, and returns those that workers should run.
    fn kept_everything(&self, home: &mut Redis) -> BTreeSet<String> {
        let (mut kept, served): (BTreeSet<_>, BTreeSet<_>) =
            self.recorded("added").into_iter().partition(|job| job.contains(":kept:"));
        assert!(!kept.is_empty(), "{}", self.output());
        let stored = self.framework.kept(home);
        kept.retain(|job| !stored.contains(job.as_str()));
        assert!(kept.is_empty(), "the store lost {kept:?} of {:?}", self.framework);
        assert_eq!(self.recorded("overlapped"), BTreeSet::new(), "the lock had two holders");
        served
    }

    /// Waits until `jobs` have run, except for as many as east's worker has `unanswered` pops.
    /// Returns the jobs that have not run.
    fn runs(&self, jobs: &BTreeSet<String>, unanswered: usize) -> BTreeSet<String> {
        eventually(&format!("{:?} runs its acknowledged jobs", self.framework), || {
            let missing = jobs - &self.recorded("ran");
            if missing.len() > unanswered || missing.iter().any(|job| job.contains(":west:")) {
                return Err(format!("{missing:?}, unanswered: {unanswered}{}", self.output()));
            }
            Ok(missing)
        })
    }
}

/// Waits until each producer in `regions` has had a new job run by each worker there.
fn all_make_progress(applications: &[Application], regions: &[&str], phase: &str) {
    let since_ms = wall_ms();
    for application in applications {
        let own: &[&str] = if application.framework == Framework::Lock { &[] } else { regions };
        for producer in regions {
            for queue in own.iter().chain(&["shared"]) {
                application.completes_job(producer, queue, since_ms, phase);
            }
        }
    }
    println!("{phase}: all have made progress after {} ms", wall_ms() - since_ms);
}

/// A switchover loses no job and no result, and stops no worker.
fn survive_switchover(demo: &Demo, applications: &[Application]) {
    demo.moves_home(&["switchover", "--to", "east"]);
    all_make_progress(applications, &REGIONS, "the switchover");
    let mut home = demo.redis("east", 0);
    for application in applications {
        let jobs = application.kept_everything(&mut home);
        application.runs(&jobs, 0);
        if application.framework == Framework::Celery {
            assert!(application.recorded("exited").is_empty(), "{}", application.output());
            for job in jobs {
                home.becomes(&["EXISTS", &format!("celery-task-meta-{job}")], "1");
            }
        }
    }
}

/// West's workers notice nothing of a killed home. A worker in the home loses its own server, and
/// with it at most the job that it was fetching with `BRPOP`. It resumes when the home returns.
fn survive_killed_home(demo: &Demo, applications: &[Application]) {
    demo.automate(&["--wait-regions", "1"]);
    demo.is_protected("east");
    all_make_progress(applications, &REGIONS, "--wait-regions 1");
    for application in applications {
        for event in ["dropped", "unanswered"] {
            assert_eq!(application.recorded(event), BTreeSet::new(), "{event} before the kill");
        }
    }
    demo.ctl(&["kill", "east"]);
    all_make_progress(applications, &["west"], "the home's death");
    let mut home = demo.redis("west", 0);
    // East's return must not be what supplies a missing write.
    let early: Vec<_> = applications.iter().map(|it| it.kept_everything(&mut home)).collect();

    demo.ctl(&["restart", "east"]);
    demo.is_protected("west");
    all_make_progress(applications, &REGIONS, "east's return");
    for (application, mut early) in applications.iter().zip(early) {
        let framework = application.framework;
        let later = &application.kept_everything(&mut home) - &early;
        application.runs(&later, 0);
        if framework == Framework::Celery {
            // Celery delivers these again after its visibility timeout of an hour.
            let unacked = home.call(&["HVALS", "unacked"]);
            early.retain(|job| !unacked.contains(job.as_str()));
            println!("Celery workers that were restarted: {:?}", application.recorded("exited"));
        }
        for event in ["dropped", "unanswered", "exited"] {
            let recorded = application.recorded(event);
            let is_of_east = recorded.iter().all(|entry| entry.starts_with("east"));
            assert!(is_of_east, "{event}: {recorded:?}{}", application.output());
        }
        let dropped = application.recorded("dropped");
        early.retain(|job| !dropped.contains(&format!("east {job}")));
        let unanswered = application.recorded("unanswered");
        let lost = application.runs(&early, unanswered.len().min(1));
        println!("{framework:?}: dropped {dropped:?}, lost {lost:?} in the pops {unanswered:?}");
    }
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn queues_and_a_lock_work_in_both_regions_through_a_switchover_and_a_killed_home() {
    let _machine = alone();
    let demo = Demo::start(&["--witness", "--nodes", "1", "--partitions", "1"]);
    for cluster in REGIONS {
        demo.does(&["namespace", "colocate", "default", "--cluster", cluster]);
        // Celery publishes a result in the transaction that stores it, which runs at the home.
        demo.does(&["namespace", "publish", "default", "mesh", "--cluster", cluster]);
    }
    demo.moves_home(&["namespace", "home", "default", "west"]);
    await_standby(&demo, "east", "default", "west");
    REGIONS.iter().for_each(|region| await_writes(&demo, region));
    let applications = [Framework::BullMq, Framework::Celery, Framework::Sidekiq, Framework::Lock]
        .map(|framework| Application::start(&demo, framework));
    all_make_progress(&applications, &REGIONS, "the start");
    survive_switchover(&demo, &applications);
    survive_killed_home(&demo, &applications);
    drop(applications);
    demo.verify_equal();
    demo.stop();
}
