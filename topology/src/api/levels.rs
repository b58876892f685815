//! What the cluster map says about format levels and policies.

use super::ClusterMap;
use crate::ids::NamespaceId;
use crate::policy::{FormatLevel, Policy};
use crate::routing::Routing;

impl ClusterMap {
    /// The lowest level among the peers that count and have been heard from, if there are any.
    pub fn lowest_peer_level(&self) -> Option<FormatLevel> {
        let counting = self.peers.iter().filter(|peer| peer.counts());
        counting.filter_map(|peer| self.peer_levels.get(&peer.id).copied()).min()
    }

    /// Why this release must not use the map, if the cluster is at a later level. Such a map may
    /// have fields that were dropped when it was decoded.
    pub fn check_level(&self) -> Result<(), String> {
        if self.level <= FormatLevel::CURRENT {
            return Ok(());
        }
        Err(format!(
            "cluster `{}` is at format level {}, but this release supports up to {}: use a newer \
             flotilla",
            self.name,
            self.level,
            FormatLevel::CURRENT
        ))
    }

    /// How a namespace maps keys to slots.
    #[inline]
    pub fn routing(&self, namespace: NamespaceId) -> Routing {
        // Every command asks. Ids count from 1, so until a namespace is dropped they are positions.
        let at_its_id = self.namespaces.get((namespace.0 as usize).wrapping_sub(1));
        let info = at_its_id.filter(|info| info.id == namespace);
        let info = info.or_else(|| self.namespace(namespace));
        info.map_or(Routing::Key, |info| info.options.routing)
    }

    /// The part of a namespace's policy that the map decides. A node adds its own limits.
    pub fn policy(&self, namespace: NamespaceId) -> Policy {
        let info = self.namespace(namespace);
        let synced = info.is_some_and(|info| info.spec.synced);
        let peers = self.lowest_peer_level().filter(|_| synced);
        Policy {
            level: self.level,
            shipped_level: peers.map_or(self.level, |peers| peers.min(self.level)),
            options: info.map(|info| info.options.of_level_two()).unwrap_or_default(),
            loading: info.is_some_and(|info| info.options.from_peers)
                || self.home_of(namespace).is_some_and(|it| it.is_loading(self.incarnation)),
            ..Policy::UNRESTRICTED
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{NamespaceInfo, NamespaceSpec, PdResponse, PeerCluster, Standing};
    use crate::ids::ClusterId;
    use crate::policy::NamespaceOptions;

    #[test]
    fn peer_levels_are_decoded_inside_a_tagged_response() {
        let mut map = ClusterMap::new(ClusterId(1), "east");
        map.peer_levels.insert(ClusterId(2), FormatLevel::ONE);
        let response = PdResponse::Map { map: map.into() };
        let text = serde_json::to_string(&response).unwrap();
        assert_eq!(serde_json::from_str::<PdResponse>(&text).unwrap(), response);
    }

    #[test]
    fn only_counting_peers_that_were_heard_hold_back_a_synced_namespace() {
        let namespace = |id, synced| NamespaceInfo {
            id: NamespaceId(id),
            spec: NamespaceSpec { name: id.to_string(), partitions: 1, replicas: 1, synced },
            switched: false,
            options: NamespaceOptions::default(),
        };
        let mut map = ClusterMap::new(ClusterId(1), "east");
        map.level = FormatLevel::TWO;
        map.namespaces = vec![namespace(1, true), namespace(2, false)];
        map.peers = vec![PeerCluster { id: ClusterId(2), ..PeerCluster::default() }];
        let shipped =
            |map: &ClusterMap| [1, 2].map(|id| map.policy(NamespaceId(id)).shipped_level.0);
        assert_eq!(shipped(&map), [2, 2]);
        map.peer_levels.insert(ClusterId(2), FormatLevel::ONE);
        assert_eq!(shipped(&map), [1, 2]);
        map.peers[0].standing = Standing::Fenced;
        assert_eq!(shipped(&map), [2, 2]);
        map.level = FormatLevel::ONE;
        assert_eq!(shipped(&map), [1, 1]);
    }

    #[test]
    fn a_later_level_and_an_unknown_option_are_errors() {
        let mut map = ClusterMap::new(ClusterId(1), "east");
        assert_eq!(map.check_level(), Ok(()));
        map.level.0 += 1;
        assert!(map.check_level().unwrap_err().contains("use a newer flotilla"));
        let error = serde_json::from_str::<NamespaceOptions>(r#"{"ordering": "prefix"}"#);
        assert!(error.unwrap_err().to_string().contains("ordering"));
    }
}
