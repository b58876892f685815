use super::plan::{Action, Observed, Plan, Scope, plan};
use flotilla_topology::Site;
use flotilla_topology::api::{
    ClusterMap, ClusterStatus, Home, NamespaceHome, NamespaceInfo, NamespaceSpec, PeerCluster,
    Standing,
};
use flotilla_topology::file::namespace::Failover;
use flotilla_topology::ids::{ClusterId, NamespaceId};
use flotilla_topology::policy::{FormatLevel, NamespaceOptions};
use serde_json::json;

const LINKED: &str = concat!(
    include_str!("../../../../examples/two-regions.toml"),
    include_str!("../../../../examples/witness-site.toml")
);
const JOBS: &str = "name = 'jobs'\npartitions = 2\nhome = 'virginia'\nfailover = 'automatic'";
const AUTOMATE: &str = "set the policy of `jobs` in `virginia`: --auto";
const PARIS: ClusterId = ClusterId(1);
const VIRGINIA: ClusterId = ClusterId(2);

struct World {
    site: Site,
    observed: Observed,
}

impl World {
    fn new(base: &str, keys: &str) -> World {
        let site = Site::parse(&format!("{base}\n[[namespace]]\n{keys}")).unwrap();
        let mut world = World { site: site.clone(), observed: Observed::default() };
        for cluster in &site.topology.clusters {
            let mut map = ClusterMap::new(cluster.id, cluster.name.as_str());
            (map.peers, map.level) = (site.topology.peers_of(cluster.id), FormatLevel::FIVE);
            let status = ClusterStatus {
                map,
                replicas: vec![],
                links: vec![],
                problems: vec![],
                health: None,
            };
            world.observed.snapshot.statuses.insert(cluster.id, status.into());
            world.add(cluster.id, "default", 1, None);
        }
        world
    }

    fn map(&mut self, id: ClusterId) -> &mut ClusterMap {
        &mut self.observed.snapshot.statuses.get_mut(&id).unwrap().map
    }

    fn name(&self, id: ClusterId) -> String {
        self.site.topology.cluster(id).unwrap().name.clone()
    }

    fn add(&mut self, at: ClusterId, name: &str, partitions: u32, home: Option<ClusterId>) {
        let id = NamespaceId(if name == "default" { 1 } else { 2 });
        let spec = NamespaceSpec { name: name.into(), partitions, replicas: 3, synced: true };
        let options = NamespaceOptions::default();
        self.map(at).namespaces.push(NamespaceInfo { id, spec, switched: false, options });
        let home = home.map(|cluster| NamespaceHome {
            namespace: id,
            home: Home { epoch: 1, cluster },
            name: self.name(cluster),
            failed_over_from: None,
            discard: None,
        });
        self.map(at).homes.extend(home);
    }

    fn record(&mut self, version: u64, automatic: bool) {
        let record = json!({
            "namespace": "jobs", "home": "", "automatic": automatic, "version": version,
            "max_loss_ms": 0, "wait_regions": 0, "adopted": true, "leased": true, "alone": false,
            "settled": true, "voters": [], "standbys": [],
        });
        self.observed.policies.push(serde_json::from_value(record).unwrap());
    }

    fn plan(&self) -> Plan {
        plan(&self.site, &self.observed, Scope::Missing)
    }

    fn steps(&self) -> Vec<String> {
        self.plan().steps.iter().map(|step| step.describe(&self.name(step.cluster))).collect()
    }

    fn assert_blocked(&self, cause: &str) {
        let plan = self.plan();
        assert!(plan.steps.is_empty() && plan.blocked.concat().contains(cause), "{plan:?}");
    }
}

#[test]
fn the_home_comes_first_and_a_run_resumes_after_any_step() {
    let mut world = World::new(LINKED, JOBS);
    let create = |at: &str| format!("create `jobs` in `{at}`: partitions 2, home virginia");
    assert_eq!(world.steps(), [create("virginia"), create("paris"), AUTOMATE.to_owned()]);
    assert!(plan(&world.site, &world.observed, Scope::Copies).steps.is_empty());
    world.add(VIRGINIA, "jobs", 2, Some(VIRGINIA));
    assert_eq!(world.steps(), [create("paris") + ", from peers", AUTOMATE.to_owned()]);
    assert_eq!(plan(&world.site, &world.observed, Scope::Copies).steps.len(), 1);
    world.add(PARIS, "jobs", 2, Some(VIRGINIA));
    assert_eq!(world.steps(), [AUTOMATE]);
    world.record(1, true);
    let Plan { steps, differences, blocked } = world.plan();
    assert!(steps.is_empty() && differences.is_empty() && blocked.is_empty());
}

#[test]
fn a_moved_home_a_split_and_a_manual_policy_stay_and_are_reported() {
    let mut world = World::new(LINKED, JOBS);
    world.add(PARIS, "jobs", 4, Some(PARIS));
    world.record(2, false);
    world.record(1, true);
    let create = "create `jobs` in `virginia`: partitions 4, home paris, from peers";
    assert_eq!(world.steps(), [create]);
    let expected = [
        "`jobs` in `paris` has partitions = 4: that cannot be undone, so change the file",
        "`jobs` has its home in `paris`: run `flotilla namespace home jobs virginia`",
        "`jobs` has automatic failover off: run `flotilla namespace home jobs paris --auto`",
    ];
    assert_eq!(world.plan().differences, expected);
}

#[test]
fn no_move_to_a_fenced_or_silent_cluster_is_advised() {
    let (mut fenced, mut down) = (World::new(LINKED, JOBS), World::new(LINKED, JOBS));
    fenced.map(PARIS).peers[0].standing = Standing::Fenced;
    down.observed.snapshot.statuses.remove(&VIRGINIA);
    down.observed.snapshot.silent.insert(VIRGINIA, "timeout".into());
    for mut world in [fenced, down] {
        world.add(PARIS, "jobs", 2, Some(PARIS));
        let expected = "`jobs` has its home in `paris`: see `flotilla status` first";
        assert_eq!(world.plan().differences, [expected]);
    }
}

#[test]
fn only_a_split_that_the_home_accepts_is_advised() {
    for (wanted, remedy) in [(4, "--partitions 4 --all-clusters`"), (3, "change the file")] {
        let mut world = World::new(LINKED, &format!("name = 'jobs'\npartitions = {wanted}"));
        world.add(PARIS, "jobs", 2, Some(PARIS));
        let differences = world.plan().differences;
        assert!(differences[0].ends_with(remedy), "{differences:?}");
    }
}

#[test]
fn no_empty_home_is_created_and_no_copy_without_a_source() {
    let mut world = World::new(LINKED, JOBS);
    world.add(PARIS, "jobs", 2, Some(VIRGINIA));
    world.assert_blocked("its home `virginia` lacks it");
    world.map(PARIS).namespaces[1].options.from_peers = true;
    world.assert_blocked("no copy can fill");
}

#[test]
fn nothing_is_created_unless_every_cluster_can_take_part() {
    let world = || World::new(LINKED, "name = 'jobs'\nmax_size = '1GiB'");
    let (mut down, mut fenced, mut old, mut more) = (world(), world(), world(), world());
    down.observed.snapshot.statuses.remove(&PARIS);
    down.observed.snapshot.silent.insert(PARIS, "timeout".into());
    down.assert_blocked("`paris` does not answer");
    fenced.map(PARIS).peers[0].standing = Standing::Fenced;
    fenced.assert_blocked("has fenced `virginia`");
    old.map(VIRGINIA).level = FormatLevel::FOUR;
    old.assert_blocked("format level 5");
    more.map(PARIS).peers.push(PeerCluster { id: ClusterId(9), ..PeerCluster::default() });
    more.assert_blocked("the file lacks");
}

#[test]
fn only_a_database_gets_a_home_after_its_creation() {
    let world = World::new(LINKED, "name = 'default'\nhome = 'paris'");
    assert_eq!(world.steps(), ["make `paris` the home of `default`"]);
    let mut world = World::new(LINKED, JOBS);
    world.add(PARIS, "jobs", 2, None);
    assert_eq!(world.steps(), ["create `jobs` in `virginia`: partitions 2, from peers"]);
    assert!(world.plan().differences[0].contains("has no home"));
}

#[test]
fn a_stretched_cluster_gets_one_copy_that_is_not_synced() {
    let plan = World::new(include_str!("../../../../examples/stretched.toml"), "name = 'a'").plan();
    assert_eq!(plan.steps.len(), 1);
    assert!(matches!(&plan.steps[0].action, Action::Create { spec, .. } if !spec.synced));
}

#[test]
fn the_file_has_the_limits_of_the_voters() {
    assert_eq!(Failover::MAX_LOSS_MIN_MS, flotilla_failover::policy::MAX_LOSS_MIN_MS);
    assert_eq!(Failover::ALONE_AFTER_MIN_MS, flotilla_failover::timing::ALONE_AFTER_MS);
}

#[test]
fn an_update_sets_only_what_can_be_changed_back() {
    let world = World::new(
        LINKED,
        "name = 'default'\npartitions = 2\nmax_size = '10GiB'\npublish = 'mesh'",
    );
    assert_eq!((world.steps().len(), world.plan().differences.len()), (0, 6));
    let Plan { steps, differences, .. } = plan(&world.site, &world.observed, Scope::Settings);
    assert_eq!(steps.len(), 4);
    assert_eq!(steps[1].describe("paris"), "set max_size of `default` in `paris` as declared");
    assert!(differences.iter().all(|it| it.contains("has partitions = 1")), "{differences:?}");
}
