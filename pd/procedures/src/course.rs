//! How a procedure waits: its deadline, how long advice must last before it counts, its progress
//! lines, and where a dry run ends.
//!
//! A procedure loops: it reads the status, lets its planner derive advice, and asks
//! [`Course::is_due`]. It acts on advice that is due, and otherwise calls [`Course::wait`].

use crate::report::Report;
use std::time::{Duration, Instant};

/// How long the status must advise a step, or show success. Reports are a second or two old.
pub const STEP_AFTER: Duration = Duration::from_secs(2);
/// How long a reason to give up must last. The status shows any change within this time.
pub const GIVE_UP_AFTER: Duration = Duration::from_secs(10);
/// How often the progress of a wait is printed.
const PRINT_INTERVAL: Duration = Duration::from_secs(5);
/// The clusters are asked no more often than this.
const POLL_INTERVAL: Duration = Duration::from_millis(400);

/// How a round of waiting has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum Waited {
    /// The procedure reads the status again.
    Again,
    /// A dry run has said what it would wait for, and is over.
    DryRun,
    /// The deadline has passed.
    Late,
}

/// The advice that a procedure is waiting under.
#[derive(Debug)]
struct Steady<A> {
    advice: A,
    since: Instant,
    /// How long it must last. `None` if only the deadline ends the wait.
    delay: Option<Duration>,
    printed: Option<Instant>,
}

/// The waits of one run, whose planner gives advice of type `A`.
#[derive(Debug)]
pub struct Course<A = ()> {
    /// When to stop waiting.
    pub deadline: Instant,
    /// Until then, a dry run waits like any other.
    pub dry_run_until: Instant,
    steady: Option<Steady<A>>,
    polled: Instant,
}

impl<A: PartialEq> Course<A> {
    /// A course in which a dry run does not wait.
    pub fn until(deadline: Instant) -> Course<A> {
        let now = Instant::now();
        Course { deadline, dry_run_until: now, steady: None, polled: now }
    }

    /// Notes the current advice, and returns whether it has been the same for `delay`.
    pub fn is_due(&mut self, advice: A, delay: Option<Duration>, now: Instant) -> bool {
        let earlier = self.steady.take().filter(|it| it.advice == advice);
        let (since, printed) = earlier.map_or((now, None), |it| (it.since, it.printed));
        self.steady = Some(Steady { advice, since, delay, printed });
        delay.is_some_and(|delay| now.duration_since(since) >= delay)
    }

    /// Call it after a step: the same advice must then last again.
    pub fn restart(&mut self) {
        self.steady = None;
    }

    /// Waits for the next round. Advice with a delay runs its course, even past the deadline.
    pub async fn wait(&mut self, why: &str, report: &mut Report) -> Waited {
        let now = Instant::now();
        let end =
            if report.dry_run { self.dry_run_until.min(self.deadline) } else { self.deadline };
        if now >= end && self.steady.as_ref().is_none_or(|it| it.delay.is_none()) {
            if !report.dry_run {
                return Waited::Late;
            }
            report.say(format!("it would now wait: {why}"));
            return Waited::DryRun;
        }
        if let Some(seconds) = self.progress(now, end) {
            report.waiting(why.trim_end_matches('.'), seconds);
        }
        self.pause().await;
        Waited::Again
    }

    /// Waits until the clusters may be asked again.
    pub async fn pause(&mut self) {
        tokio::time::sleep_until((self.polled + POLL_INTERVAL).into()).await;
        self.polled = Instant::now();
    }

    /// How many seconds the current wait has taken and may take, when it begins and then after each
    /// [`PRINT_INTERVAL`]. Without a delay, it lasts until `end`.
    fn progress(&mut self, now: Instant, end: Instant) -> Option<[u64; 2]> {
        let Steady { since, delay, printed, .. } = self.steady.as_mut()?;
        if printed.is_some_and(|at| now < at + PRINT_INTERVAL) {
            return None;
        }
        *printed = Some(now);
        let end = delay.map_or(end, |delay| self.deadline.max(now).min(*since + delay));
        let limit = end.duration_since(*since).as_secs_f64().ceil() as u64;
        Some([now.duration_since(*since).as_secs(), limit])
    }
}

impl Course {
    /// As [`Course::wait`], for a procedure whose only advice is to wait.
    pub async fn wait_for(&mut self, why: &str, report: &mut Report) -> Waited {
        self.is_due((), None, Instant::now());
        self.wait(why, report).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    #[test]
    fn advice_counts_only_once_it_has_lasted() {
        let (start, time) = (Instant::now(), GIVE_UP_AFTER);
        let mut course = Course::until(start + MINUTE);
        assert!(!course.is_due("stop", Some(time), start));
        assert!(!course.is_due("stop", Some(time), start + time / 2));
        assert!(!course.is_due("wait", None, start + time / 2));
        assert!(!course.is_due("stop", Some(time), start + time), "it was interrupted");
        assert!(course.is_due("stop", Some(time), start + time * 2));
        course.restart();
        assert!(!course.is_due("stop", Some(time), start + time * 3), "a step came between");
    }

    #[test]
    fn a_wait_is_shown_at_once_and_then_at_intervals() {
        let start = Instant::now();
        let mut course = Course::until(start + MINUTE);
        let mut shown = |delay: Option<Duration>, now: Instant| {
            assert!(!course.is_due(delay, delay, now));
            course.progress(now, start + MINUTE)
        };
        let first = start + Duration::from_millis(1);
        assert_eq!(shown(None, first), Some([0, 60]));
        assert_eq!(shown(None, first + PRINT_INTERVAL / 2), None);
        let later = first + PRINT_INTERVAL;
        assert_eq!(shown(None, later), Some([5, 60]));
        assert_eq!(shown(Some(GIVE_UP_AFTER), later), Some([0, 10]));
        assert_eq!(shown(Some(2 * MINUTE), later), Some([0, 55]));
    }

    /// PD puts these lines into a notice, which `recover` quotes in a wait of its own.
    #[tokio::test]
    async fn only_a_terminal_shows_the_seconds() {
        let (lines, shown) = std::sync::mpsc::channel();
        let mut report = Report::new(move |line: &str| lines.send(line.to_owned()).unwrap(), false);
        let mut course = Course::until(Instant::now() + MINUTE);
        assert_eq!(course.wait_for("Wait.", &mut report).await, Waited::Again);
        assert_eq!(shown.try_recv().unwrap(), "waiting: Wait");
    }

    #[tokio::test]
    async fn the_deadline_and_a_dry_run_end_only_a_wait_without_a_delay() {
        for (dry_run, end) in [(false, Waited::Late), (true, Waited::DryRun)] {
            let (mut course, mut report) = (Course::until(Instant::now()), Report::default());
            report.dry_run = dry_run;
            course.is_due((), Some(STEP_AFTER), Instant::now());
            assert_eq!(course.wait("success must last", &mut report).await, Waited::Again);
            assert_eq!(course.wait_for("a link is down", &mut report).await, end);
        }
    }
}
