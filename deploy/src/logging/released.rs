//! Keeps `--log` filters working that name modules of release 0.1.0.

use std::cmp::Reverse;

/// The modules that log and have moved: the path in release 0.1.0, and the path today. A submodule
/// that is not listed has moved with its parent.
const MOVED: &[(&str, &str)] = &[
    ("flotilla::node", "flotilla::serve::node"),
    ("flotilla::pd", "flotilla::serve::pd"),
    ("flotilla::syncer", "flotilla::serve::syncer"),
    ("flotilla_node::clock", "flotilla_base::clock"),
    ("flotilla_node::engine", "flotilla_engine"),
    ("flotilla_node::group", "flotilla_group::replica"),
    ("flotilla_node::group::evaluator", "flotilla_group::replica::driver"),
    ("flotilla_node::group::leader", "flotilla_group::leader"),
    ("flotilla_node::http", "flotilla_net::http"),
    ("flotilla_node::log", "flotilla_raft::log"),
    ("flotilla_node::node", "flotilla_node::process"),
    ("flotilla_node::pd_client", "flotilla_net::pd_client"),
    ("flotilla_node::raft", "flotilla_raft"),
    ("flotilla_node::raft::herd", "flotilla_raft::registry::parking_coordinator"),
    ("flotilla_node::raft::recv_snapshot", "flotilla_raft::server::recv_snapshot"),
    ("flotilla_node::raft::send_snapshot", "flotilla_raft::network::send_snapshot"),
    ("flotilla_node::tls", "flotilla_net::tls"),
    ("flotilla_node::tls::end", "flotilla_net::tls::expiry"),
    ("flotilla_node::transport", "flotilla_net::transport"),
    ("flotilla_syncer::driver", "flotilla_syncer::process"),
    ("flotilla_syncer::leaders", "flotilla_syncer::local::leaders"),
    ("flotilla_syncer::merge", "flotilla_syncer::full_sync"),
    ("flotilla_syncer::outbound::patience", "flotilla_syncer::outbound::slow_peer"),
    ("flotilla_syncer::tap", "flotilla_syncer::learner"),
    ("flotilla_syncer::tenure", "flotilla_syncer::process::assignment"),
];

/// Adds a directive with today's path for each directive that names a moved module.
pub fn with_current_paths(filter: &str) -> String {
    let mut directives: Vec<(&str, &str)> = filter.split(',').map(split_target).collect();
    // The most specific directive applies, and of two equal ones the later. Two released paths can
    // lead to the same current one, so the more specific has to come later.
    directives.sort_by_key(|(target, _)| target.len());
    let mut all = Vec::new();
    for (target, rest) in directives {
        all.extend(current_paths(target).into_iter().map(|path| format!("{path}{rest}")));
    }
    all.push(filter.to_owned());
    all.join(",")
}

/// Splits `target[span]=level` after the target.
fn split_target(directive: &str) -> (&str, &str) {
    directive.split_at(directive.find(['[', '=']).unwrap_or(directive.len()))
}

/// Where the modules are today whose released paths start with `target`.
fn current_paths(target: &str) -> Vec<String> {
    // Every shorter prefix matches all of Flotilla's crates anyway.
    if "flotilla_".starts_with(target) {
        return Vec::new();
    }
    let parents = MOVED.iter().filter_map(|(old, new)| {
        let below = target.strip_prefix(old).filter(|below| below.starts_with("::"))?;
        Some((Reverse(old.len()), format!("{new}{below}")))
    });
    let inside = MOVED.iter().filter(|(old, _)| old.starts_with(target));
    let closest = parents.min().map(|(_, path)| path);
    closest.into_iter().chain(inside.map(|(_, new)| (*new).to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracing::{Level, enabled};
    use tracing_subscriber::EnvFilter;
    use tracing_subscriber::layer::SubscriberExt;

    /// Whether debug lines pass from Raft's server, its parking coordinator, the engine, the
    /// router and the syncer's learner.
    fn passing(filter: &str) -> [bool; 5] {
        let filter = EnvFilter::try_new(with_current_paths(filter)).unwrap();
        tracing::subscriber::with_default(tracing_subscriber::registry().with(filter), || {
            [
                enabled!(target: "flotilla_raft::server", Level::DEBUG),
                enabled!(target: "flotilla_raft::registry::parking_coordinator", Level::DEBUG),
                enabled!(target: "flotilla_engine::rocks", Level::DEBUG),
                enabled!(target: "flotilla_node::router", Level::DEBUG),
                enabled!(target: "flotilla_syncer::learner", Level::DEBUG),
            ]
        })
    }

    #[test]
    fn filters_of_the_first_release_select_the_same_code() {
        assert_eq!(passing("warn,flotilla_node::raft=debug"), [true, true, false, false, false]);
        assert_eq!(passing("flotilla_node::raft::server"), [true, false, false, false, false]);
        assert_eq!(passing("flotilla_node::raft::herd=debug"), [false, true, false, false, false]);
        assert_eq!(passing("flotilla_syncer::tap=debug"), [false, false, false, false, true]);
        assert_eq!(passing("flotilla_node=debug"), [true, true, true, true, false]);
        let except_raft = [false, false, true, true, false];
        assert_eq!(passing("flotilla_node::raft=warn,flotilla_node=debug"), except_raft);
    }

    #[test]
    fn filters_with_current_paths_are_unchanged() {
        for filter in ["", "info", "flotilla=debug", "warn,flotilla_raft[span{a=1,b=2}]=debug"] {
            assert_eq!(with_current_paths(filter), filter);
        }
    }
}
