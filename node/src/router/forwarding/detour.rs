//! A *detour*: the port uses the home in place of the local copy, until that has caught up.
//!
//! * A node takes one by itself if its copy has gone back, or the home has fenced this cluster and
//!   expects it back. That detour also ends when the home stops answering: the copy is only stale.
//! * With `forwarding_while_returning`, the home takes writes that this cluster does not receive yet.
//!   Their replies wait for a notice to every node instead of a hold. A node that has had one *owes*
//!   a detour, also after a restart. It reads locally again only after a catch-up with the home that
//!   began after its last notice. So every local connection still reads each acknowledged write.
//! * A new or wiped node has missed the notices, so every node asks the others before its first read.
//! * Writes are held again once a catch-up has succeeded, which ends the notices.

use super::frames::Sent;
use crate::router::{Router, RoutingTable};
use crate::server::discovery::Writability;
use flotilla_base::files;
use flotilla_base::ticks::next_tick;
use flotilla_group::messages::forward_frame::{DetourNotice, HOLD_MAX};
use flotilla_group::messages::sync::Answer;
use flotilla_net::transport::{Class, kinds};
use flotilla_topology::api::{ClusterMap, Home, NamespaceInfo};
use flotilla_topology::ids::{ClusterId, NamespaceId, Role};
use flotilla_topology::regions::Defect;
use futures::future::{join_all, try_join_all};
use parking_lot::RwLock;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// How often detours are begun and ended.
const INTERVAL: Duration = Duration::from_millis(250);
/// How long the home may take to answer in place of a stale copy.
pub(super) const STALE_READ_MAX: Duration = Duration::from_secs(2);
/// Stands for the assignment of a notice that this node has not seen, or has forgotten.
const SOME_HOME: Home = Home { epoch: 0, cluster: ClusterId(0) };
/// How long a node may take to answer a notice.
const NOTICE_DEADLINE: Duration = Duration::from_secs(1);
/// For this long after all nodes have answered, a write needs no trial notice.
const TRIAL_INTERVAL: Duration = Duration::from_secs(1);
/// With a namespace's id after it, the name of an empty file for each detour that is owed.
const FILE_PREFIX: &str = "detour-";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Detour {
    /// The greatest assignment under which the home has taken a write without a hold.
    pub(super) owed: Option<Home>,
    /// The last catch-up has succeeded.
    pub(super) is_following: bool,
    notices: u64,
}

/// A node's detours.
#[derive(Default)]
pub(crate) struct Detours {
    all: RwLock<BTreeMap<NamespaceId, Detour>>,
    /// The namespaces about which the other nodes were asked.
    learned: RwLock<BTreeSet<NamespaceId>>,
    dir: OnceLock<PathBuf>,
    /// Held while a detour and its file change.
    changing: Mutex<()>,
}

impl Detours {
    /// Resumes the detours that the node owed when it stopped.
    pub(crate) fn load(&self, dir: &Path) -> io::Result<()> {
        for entry in std::fs::read_dir(self.dir.get_or_init(|| dir.to_owned()))? {
            let name = entry?.file_name();
            let id = name.to_str().and_then(|it| it.strip_prefix(FILE_PREFIX)?.parse().ok());
            let detour = Detour { owed: Some(SOME_HOME), ..Detour::default() };
            self.all.write().extend(id.map(|id| (NamespaceId(id), detour)));
        }
        Ok(())
    }

    pub(super) fn get(&self, namespace: NamespaceId) -> Option<Detour> {
        self.all.read().get(&namespace).copied()
    }

    fn file(&self, namespace: NamespaceId) -> io::Result<PathBuf> {
        let dir = self.dir.get().ok_or(io::ErrorKind::NotFound)?;
        Ok(dir.join(format!("{FILE_PREFIX}{}", namespace.0)))
    }

    async fn owe(&self, namespace: NamespaceId, home: Home) -> io::Result<()> {
        let _changing = self.changing.lock().await;
        if self.get(namespace).is_none_or(|it| it.owed.is_none()) {
            let file = self.file(namespace)?;
            spawn_blocking(move || files::replace(&file, &[])).await??;
            tracing::info!(%namespace, "the home has writes of the forwarding port that this copy lacks");
        }
        let mut all = self.all.write();
        let detour = all.entry(namespace).or_default();
        (detour.owed, detour.notices) = (detour.owed.max(Some(home)), detour.notices + 1);
        Ok(())
    }

    /// Ends a detour, unless it has had a notice since it was `seen`.
    async fn end(&self, namespace: NamespaceId, seen: Detour) -> io::Result<()> {
        let _changing = self.changing.lock().await;
        if self.get(namespace).is_none_or(|it| it.notices != seen.notices) {
            return Ok(());
        }
        self.all.write().remove(&namespace);
        tracing::info!(%namespace, "the forwarding port reads locally again");
        if seen.owed.is_some() {
            tokio::fs::remove_file(self.file(namespace)?).await?;
        }
        Ok(())
    }
}

/// One notice to all nodes.
struct Round {
    began: Instant,
    is_trial: bool,
    result: Result<(), String>,
}

/// The sender's side: rounds of notices, one at a time, which concurrent writes share.
#[derive(Default)]
pub(super) struct Notices(Mutex<Option<Round>>);

impl Notices {
    /// Returns once every node has taken a notice that was sent after this call, or else the cause.
    /// A trial only finds out whether that is likely to work.
    pub(super) async fn send(
        &self,
        routes: &RoutingTable,
        mut notice: DetourNotice,
    ) -> Result<(), String> {
        let asked = Instant::now();
        let mut last = self.0.lock().await;
        if let Some(Round { began, is_trial, result }) = &*last {
            let is_recent = result.is_ok() && began.elapsed() < TRIAL_INTERVAL;
            if (*began > asked && (notice.is_trial || !is_trial)) || (notice.is_trial && is_recent)
            {
                return result.clone();
            }
            // A node that answers may still be unable to store the notice.
            notice.is_trial &= *is_trial || result.is_ok();
        }
        let (began, map) = (Instant::now(), routes.map().ok_or("this node has no map")?);
        let each = Vec::from_iter(map.nodes.iter().map(|it| routes.notify(&it.name, notice)));
        let result = try_join_all(each).await.map(drop);
        *last = Some(Round { began, is_trial: notice.is_trial, result: result.clone() });
        result
    }
}

impl RoutingTable {
    /// Takes a detour that another node owes. It asks once, and does not wait for a silent node.
    pub(super) async fn learn_detour(&self, map: &ClusterMap, namespace: NamespaceId) {
        let detours = &self.forwarding.detours;
        if !self.forwarding.options().while_returning || detours.learned.read().contains(&namespace)
        {
            return;
        }
        let trial = DetourNotice { namespace, home: SOME_HOME, is_trial: true };
        let others = map.nodes.iter().filter(|it| it.name != self.node);
        let each = Vec::from_iter(others.map(|it| self.notify(&it.name, trial)));
        if join_all(each).await.contains(&Ok(true))
            && let Err(error) = detours.owe(namespace, SOME_HOME).await
        {
            tracing::warn!(%namespace, %error, "cannot store a detour: a restart would end it");
            detours.all.write().entry(namespace).or_default().owed.get_or_insert(SOME_HOME);
        }
        let mut learned = detours.learned.write();
        learned.retain(|id| map.namespace(*id).is_some());
        learned.insert(namespace);
    }

    /// Returns whether the node owes a detour.
    async fn notify(&self, node: &str, notice: DetourNotice) -> Result<bool, String> {
        let answer = match self.client(Role::Node, node) {
            _ if node == self.node => Some(self.take_detour_notice(notice).await),
            Some(client) => {
                let call =
                    client.call(Class::Wait, kinds::DETOUR, notice.encode(), NOTICE_DEADLINE);
                call.await.ok().and_then(|answer| Answer::decode(&answer).ok())
            }
            None => None,
        };
        let cause = match answer {
            Some(Answer::Done(owes)) => return Ok(owes),
            Some(Answer::Refused { reason }) => reason,
            _ => "it does not answer".to_owned(),
        };
        Err(format!("this cluster is returning, and node {node} would miss the write: {cause}"))
    }

    /// Answers a notice of any node of this cluster, with whether this one owes a detour.
    pub(crate) async fn take_detour_notice(&self, notice: DetourNotice) -> Answer<bool> {
        let DetourNotice { namespace, home, is_trial } = notice;
        let reason = if self.map().is_none_or(|map| map.home_of(namespace).is_none()) {
            "it does not know the namespace's home yet".to_owned()
        } else if !is_trial && let Err(error) = self.forwarding.detours.owe(namespace, home).await {
            format!("it cannot write its data directory: {error}")
        } else {
            return Answer::Done(
                self.forwarding.detours.get(namespace).is_some_and(|it| it.owed.is_some()),
            );
        };
        Answer::Refused { reason }
    }
}

impl Router {
    /// Begins and ends detours for as long as it is polled.
    pub(crate) async fn follow_detours(self: Arc<Self>) {
        let begin = async {
            loop {
                next_tick(INTERVAL).await;
                if let Some(map) = self.routes.map().filter(|map| !map.homes.is_empty()) {
                    join_all(map.peers.iter().map(|peer| self.follow_peer(&map, peer.id))).await;
                }
            }
        };
        let end = async {
            loop {
                next_tick(INTERVAL).await;
                let all = self.routes.forwarding.detours.all.read().clone();
                self.routes.forwarding.stats.note_detours(all.keys().copied());
                join_all(all.into_iter().map(|(id, detour)| self.try_to_end(id, detour))).await;
            }
        };
        tokio::join!(begin, end);
    }

    /// Begins the detours to a peer that sends this cluster nothing. Ends those that are not owed
    /// if the peer no longer serves them.
    async fn follow_peer(&self, map: &ClusterMap, peer: ClusterId) {
        let (routes, detours) = (&*self.routes, &self.routes.forwarding.detours);
        if !routes.peer_nodes.withholds(peer) && detours.all.read().is_empty() {
            return;
        }
        let homes = map.namespaces.iter().filter(|info| self.can_read_home(info.id));
        let homes = homes.filter_map(|it| Some((it, routes.home_and_writability(map, it)?.0)));
        let homes = Vec::from_iter(homes.filter(|(_, home)| home.cluster == peer));
        let Some((first, home)) = homes.first() else { return };
        let sent = timeout(STALE_READ_MAX, self.probe_home(map, first, *home)).await;
        for (info, _) in &homes {
            let has_gone_back =
                || routes.condition(map, info).is_some_and(|(_, it)| it.has(Defect::LostState));
            match (&sent, detours.get(info.id)) {
                (Ok(Sent::Answered { has_fenced, .. }), None) if *has_fenced || has_gone_back() => {
                    tracing::info!(namespace = %info.id, "the forwarding port reads at the home");
                    detours.all.write().entry(info.id).or_default();
                }
                (Ok(Sent::Answered { .. }), _) => {}
                (_, Some(detour)) if detour.owed.is_none() => self.end(info.id, detour).await,
                _ => {}
            }
        }
    }

    async fn try_to_end(&self, namespace: NamespaceId, detour: Detour) {
        let Some(map) = self.routes.map() else { return };
        let is_following = match map.namespace(namespace) {
            Some(info) => {
                timeout(HOLD_MAX, self.has_caught_up(&map, info, detour)).await == Ok(true)
            }
            None => true,
        };
        if let Some(known) = self.routes.forwarding.detours.all.write().get_mut(&namespace) {
            known.is_following = is_following;
        }
        if is_following {
            self.end(namespace, detour).await;
        }
    }

    /// Whether the copy has all writes that were acknowledged before this call, and still count.
    async fn has_caught_up(&self, map: &ClusterMap, info: &NamespaceInfo, detour: Detour) -> bool {
        match self.routes.home_and_writability(map, info) {
            Some((home, _)) if Some(home) < detour.owed => false,
            Some((home, writability)) if home.cluster == map.cluster => {
                writability == Writability::Here || detour.owed.is_none()
            }
            Some((home, _)) => {
                !self.routes.lacks_copy(map, info.id).await
                    && self.check_own_copy(map, info, home).await.is_ok()
                    && self.catch_up_with(info, home.cluster).await
            }
            None => detour.owed.is_none(),
        }
    }

    async fn end(&self, namespace: NamespaceId, seen: Detour) {
        if let Err(error) = self.routes.forwarding.detours.end(namespace, seen).await {
            // The file only makes the next start catch up once more.
            tracing::warn!(%namespace, %error, "cannot delete the file of a detour");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_owed_detour_outlasts_a_restart_and_a_catch_up_that_a_notice_has_overtaken() {
        let (dir, id) = (tempfile::tempdir().unwrap(), NamespaceId(7));
        let start = || {
            let detours = Detours::default();
            detours.load(dir.path()).unwrap();
            detours
        };
        let home = Home { epoch: 2, cluster: ClusterId(1) };
        start().owe(id, home).await.unwrap();
        let detours = start();
        let seen = detours.get(id).unwrap();
        assert!(seen.owed.is_some());
        detours.owe(id, home).await.unwrap();
        detours.end(id, seen).await.unwrap();
        let seen = detours.get(id).unwrap();
        assert_eq!(seen.owed, Some(home));
        detours.end(id, seen).await.unwrap();
        assert_eq!([detours.get(id), start().get(id)], [None, None]);
    }
}
