//! The size limit of a namespace. PD compares it with the sizes that the nodes report, and
//! publishes the result in the cluster map. It needs format level 5.

use super::{ClusterMap, GroupLoad};
use crate::ids::NamespaceId;
pub use crate::policy::SizeLimit;
use crate::units::{format_size, parse_size};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The value of `--max-size`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum MaxSize {
    /// No limit.
    Unlimited,
    /// A limit of so many bytes.
    Bytes(u64),
}

impl MaxSize {
    /// Parses a size such as `50GiB`, or `none`.
    pub fn parse(text: &str) -> Result<MaxSize, String> {
        if text.trim().eq_ignore_ascii_case("none") {
            return Ok(MaxSize::Unlimited);
        }
        let bytes = parse_size(text).map_err(|error| format!("{error}, nor `none`"))?;
        SizeLimit::new(bytes).map(|_| MaxSize::Bytes(bytes))
    }

    /// The limit that it stands for, or why there can be none of this size.
    pub fn limit(self) -> Result<Option<SizeLimit>, String> {
        match self {
            MaxSize::Unlimited => Ok(None),
            MaxSize::Bytes(bytes) => SizeLimit::new(bytes).map(Some),
        }
    }
}

/// The size of a namespace, and its limit.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct NamespaceSize {
    /// The name of the namespace.
    pub namespace: String,
    /// Compressed bytes of one copy: the sum over the groups that have reported a size.
    pub bytes: u64,
    /// The groups that have not, so that `bytes` is a lower bound.
    pub unreported_groups: u32,
    /// The limit, if there is one.
    pub max_bytes: Option<u64>,
    /// Commands that add data are refused.
    pub exceeded: bool,
}

impl ClusterMap {
    /// The size limit of a namespace, if it has one.
    pub fn size_limit(&self, namespace: NamespaceId) -> Option<SizeLimit> {
        self.namespace(namespace)?.options.size_limit
    }

    /// Whether a namespace refuses commands that add data.
    pub fn is_over_size_limit(&self, namespace: NamespaceId) -> bool {
        self.size_limit(namespace).is_some_and(|limit| limit.exceeded)
    }

    /// The error for a command that adds data to a namespace, if that is over its size limit.
    pub fn size_limit_refusal(&self, namespace: NamespaceId) -> Option<String> {
        self.size_limit_problem(namespace).map(|problem| format!("OOM {problem}"))
    }

    /// The cause and the remedy in one line, if a namespace is over its size limit.
    pub fn size_limit_problem(&self, namespace: NamespaceId) -> Option<String> {
        let info = self.namespace(namespace)?;
        let limit = info.options.size_limit.filter(|limit| limit.exceeded)?;
        let name = &info.spec.name;
        let mut text = format!(
            "namespace `{name}` has exceeded its size limit of {} in cluster `{}`: delete keys \
             until it is below {}, or raise the limit with `flotilla namespace alter {name} \
             --max-size SIZE`",
            format_size(limit.max_bytes.get()),
            self.name,
            format_size(limit.share(SizeLimit::RESUME_PERCENT)),
        );
        if let Some(peer) = self.peers.iter().find(|peer| Some(peer.id) == limit.waits_for) {
            text += &format!(
                "; deletes may free nothing now, because they wait for cluster `{}`, which is cut \
                 off (see `flotilla link list`)",
                peer.name
            );
        }
        Some(text)
    }

    /// The sizes of the served namespaces, in the order of the map, given those of the groups.
    pub fn namespace_sizes(&self, groups: &[GroupLoad]) -> Vec<NamespaceSize> {
        let reported: BTreeMap<_, _> = groups.iter().map(|it| (it.group, it.bytes)).collect();
        let mut totals: BTreeMap<NamespaceId, (u64, u32)> = BTreeMap::new();
        for group in &self.groups {
            let (bytes, unreported) = totals.entry(group.namespace).or_default();
            match reported.get(&group.id) {
                Some(size) => *bytes = bytes.saturating_add(*size),
                None => *unreported += 1,
            }
        }
        let sizes = self.served_namespaces().map(|info| {
            let (bytes, unreported_groups) = totals.get(&info.id).copied().unwrap_or_default();
            let limit = info.options.size_limit;
            NamespaceSize {
                namespace: info.spec.name.clone(),
                bytes,
                unreported_groups,
                max_bytes: limit.map(|limit| limit.max_bytes.get()),
                exceeded: limit.is_some_and(|limit| limit.exceeded),
            }
        });
        sizes.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{NamespaceInfo, NamespaceSpec, PdResponse, PeerCluster};
    use crate::ids::ClusterId;
    use crate::policy::NamespaceOptions;

    const JOBS: NamespaceId = NamespaceId(3);

    fn map_with(size_limit: Option<SizeLimit>) -> ClusterMap {
        let spec = NamespaceSpec { name: "jobs".into(), partitions: 1, replicas: 3, synced: true };
        let options = NamespaceOptions { size_limit, ..NamespaceOptions::COLOCATED };
        let mut map = ClusterMap::new(ClusterId(1), "east");
        map.namespaces.push(NamespaceInfo { id: JOBS, spec, switched: false, options });
        map.peers.push(PeerCluster { id: ClusterId(2), name: "west".into(), ..Default::default() });
        map
    }

    #[test]
    fn a_limit_has_a_fixed_json_form_that_earlier_releases_ignore() {
        /// `NamespaceInfo` as release 0.4.0 decodes it.
        #[derive(Deserialize)]
        struct Released {
            #[serde(flatten)]
            spec: NamespaceSpec,
            options: serde_json::Value,
        }
        let map = map_with(SizeLimit::new(1 << 30).ok());
        let text = serde_json::to_string(&map.namespaces[0]).unwrap();
        let golden = concat!(
            r#"{"id":3,"name":"jobs","partitions":1,"replicas":3,"synced":true,"switched":false,"#,
            r#""options":{"colocated":true,"publish":"local"},"#,
            r#""size_limit":{"max_bytes":1073741824,"exceeded":false}}"#
        );
        assert_eq!(text, golden);
        let released: Released = serde_json::from_str(&text).unwrap();
        assert_eq!(released.spec, map.namespaces[0].spec);
        assert_eq!(released.options, serde_json::json!({"colocated": true, "publish": "local"}));
        assert_eq!(map.policy(JOBS).options, NamespaceOptions::COLOCATED);
        let response = PdResponse::Map { map: map.into() };
        let text = serde_json::to_string(&response).unwrap();
        assert_eq!(serde_json::from_str::<PdResponse>(&text).unwrap(), response);
    }

    #[test]
    fn the_refusal_names_the_limit_the_remedy_and_a_peer_that_deletes_wait_for() {
        let mut limit = SizeLimit::new(100 << 20).unwrap();
        for map in [map_with(None), map_with(Some(limit))] {
            assert_eq!((map.is_over_size_limit(JOBS), map.size_limit_refusal(JOBS)), (false, None));
        }
        limit.exceeded = true;
        let plain = "OOM namespace `jobs` has exceeded its size limit of 100.0 MiB in cluster \
                     `east`: delete keys until it is below 95.0 MiB, or raise the limit with \
                     `flotilla namespace alter jobs --max-size SIZE`";
        let map = map_with(Some(limit));
        assert!(map.is_over_size_limit(JOBS) && !map.is_over_size_limit(NamespaceId(4)));
        assert_eq!(map.size_limit_refusal(JOBS).as_deref(), Some(plain));
        limit.waits_for = Some(ClusterId(2));
        let text = map_with(Some(limit)).size_limit_refusal(JOBS).unwrap();
        assert!(text.starts_with(plain) && text.contains("wait for cluster `west`"), "{text}");
    }

    #[test]
    fn a_max_size_is_at_least_one_mebibyte_or_none() {
        assert_eq!(MaxSize::parse("50GiB"), Ok(MaxSize::Bytes(50 << 30)));
        assert_eq!(MaxSize::parse("None"), Ok(MaxSize::Unlimited));
        for text in ["0", "50", "1023KiB"] {
            assert!(MaxSize::parse(text).unwrap_err().contains("minimum of 1MiB"), "{text}");
        }
        for text in ["", "-1GiB", "50%", "1,5GiB", "lots", "99999999tb"] {
            assert!(MaxSize::parse(text).unwrap_err().contains("is not a size"), "{text}");
        }
        assert_eq!(SizeLimit::new(u64::MAX).unwrap().share(100), u64::MAX);
    }
}
