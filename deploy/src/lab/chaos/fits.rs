//! Rejects a scenario whose fault cannot be injected into the requested topology, because it would
//! pass vacuously.

use super::{ChaosArgs, JOIN, LOCAL_NEVER_WAITS, OUTAGE, SPLIT, SYNCER_TAKEOVER};
use crate::demo::layout::Layout;
use crate::exit::Exit;
use crate::lab::{machines, world};
use flotilla_chaos::scenario::Scenario;

/// Fails with exit code 2 and the scenario's requirements if they are not met. Starts no process.
pub(super) fn check(args: &ChaosArgs, wanted: Option<Scenario>) -> anyhow::Result<()> {
    let layout = Layout::new(&args.spec())?;
    let needs = match (wanted, args.scenario.as_deref()) {
        (Some(one), _) => {
            let fits = one.fits(&world::members_of(&layout), layout.backlog.is_some());
            (!fits).then_some(one.needs())
        }
        // The namespace of a cluster that begins alone is not synced: the newcomer would wait in vain.
        (None, Some(JOIN)) => {
            (layout.clusters.len() < 3).then_some("two linked clusters, and one that joins")
        }
        (None, Some(LOCAL_NEVER_WAITS | OUTAGE | SYNCER_TAKEOVER)) => {
            (layout.clusters.len() < 2).then_some("at least two linked clusters")
        }
        (None, Some(SPLIT)) => (layout.clusters.len() > 1).then_some("a single cluster"),
        _ => args.accident().and_then(|accident| {
            let separable = !machines::separable(&layout).is_empty();
            (!accident.fits(&world::members_of(&layout), separable)).then_some(accident.needs())
        }),
    };
    let Some(needs) = needs else { return Ok(()) };
    Err(Exit::usage(format!(
        "--scenario {} does not apply to this topology: it needs {needs}; see --mode and \
         --datacenters",
        args.scenario.as_deref().unwrap_or_default()
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{exit, parsed};
    use flotilla_chaos::scenario::Accident;

    fn check_line(line: &str) -> Result<(), String> {
        let args: ChaosArgs = parsed(&format!("--scenario {line}")).unwrap();
        let wanted = args.scenario.as_deref().and_then(|name| name.parse().ok());
        check(&args, wanted).map_err(|error| {
            assert_eq!(exit::number_of(&error), exit::USAGE, "{error}");
            error.to_string()
        })
    }

    #[test]
    fn what_would_break_nothing_is_refused_and_everything_else_is_not() {
        for line in [
            "kill-datacenter",
            "kill-syncer --mode stretched",
            "link-ops --datacenters east",
            "fence-return --mode stretched",
            "cut-one-way --datacenters east",
            "outage --datacenters east",
            "join --datacenters east,west",
            "local-never-waits --mode stretched",
            "wipe-cluster --mode stretched",
            "split --datacenters east,west",
            "thin-link --datacenters east",
            "partial-partition --mode stretched --datacenters a,b",
        ] {
            let error = check_line(line).unwrap_err();
            assert!(
                error.contains("does not apply to this topology: it needs "),
                "{line}: {error}"
            );
        }
        for one in Scenario::ALL.into_iter().filter(|one| *one != Scenario::KillDatacenter) {
            assert_eq!(check_line(one.name()), Ok(()));
        }
        for accident in Accident::ALL {
            assert_eq!(check_line(accident.name()), Ok(()));
        }
        for line in [
            "kill-datacenter --mode stretched",
            "partial-partition --mode stretched",
            "outage",
            "join",
            "storm",
            "each",
            "large",
            "flood",
            "split",
            "split --mode stretched",
        ] {
            assert_eq!(check_line(line), Ok(()), "{line}");
        }
    }
}
