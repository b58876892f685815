//! Parses and completes the tables `listen`, `advertise` and `advertise_to`.

use super::Config;
use flotilla_topology::api::NodeAddresses;
use flotilla_topology::lenient::{self, completed_address, is_address, split_address};
use serde::{Deserialize, Deserializer};
use std::collections::BTreeMap;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Listen {
    /// Plain port, for any Redis client.
    #[serde(deserialize_with = "lenient::address")]
    resp: String,
    /// Cluster port, for Redis Cluster clients.
    #[serde(deserialize_with = "lenient::address")]
    cluster_resp: String,
    /// Internal RPC port, with mutual TLS.
    #[serde(deserialize_with = "lenient::address")]
    rpc: String,
    /// Metrics and health, without authentication.
    #[serde(deserialize_with = "lenient::address")]
    http: String,
    /// Port of the [HTTP API](http-api.md), with the users and the TLS of the client ports.
    /// Default: none: off.
    #[serde(default, deserialize_with = "lenient::address")]
    api: Option<String>,
}

/// The key `listen.api`. It is parsed separately, because `NodeAddresses` is part of PD's protocol.
#[derive(Deserialize)]
pub(super) struct ListenApi {
    listen: Listen,
}

impl ListenApi {
    pub(super) fn address(self) -> Option<String> {
        self.listen.api
    }
}

/// Keys, hosts and ports may be missing until [`Config::complete_addresses`].
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Partial {
    #[serde(deserialize_with = "lenient::partial_address")]
    resp: String,
    #[serde(deserialize_with = "lenient::partial_address")]
    cluster_resp: String,
    #[serde(deserialize_with = "lenient::partial_address")]
    rpc: String,
    #[serde(deserialize_with = "lenient::partial_address")]
    http: String,
}

impl From<Partial> for NodeAddresses {
    fn from(Partial { resp, cluster_resp, rpc, http }: Partial) -> NodeAddresses {
        NodeAddresses { resp, cluster_resp, rpc, http }
    }
}

pub(super) fn listen<'de, D: Deserializer<'de>>(from: D) -> Result<NodeAddresses, D::Error> {
    let Listen { resp, cluster_resp, rpc, http, api: _ } = Listen::deserialize(from)?;
    Ok(NodeAddresses { resp, cluster_resp, rpc, http })
}

pub(super) fn partial<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<NodeAddresses>, D::Error> {
    Ok(Some(Partial::deserialize(from)?.into()))
}

pub(super) fn partial_by_datacenter<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<BTreeMap<String, NodeAddresses>, D::Error> {
    let typed = BTreeMap::<String, Partial>::deserialize(from)?;
    Ok(typed.into_iter().map(|(datacenter, typed)| (datacenter, typed.into())).collect())
}

fn combined(a: &NodeAddresses, b: &NodeAddresses, with: fn(&str, &str) -> String) -> NodeAddresses {
    NodeAddresses {
        resp: with(&a.resp, &b.resp),
        cluster_resp: with(&a.cluster_resp, &b.cluster_resp),
        rpc: with(&a.rpc, &b.rpc),
        http: with(&a.http, &b.http),
    }
}

/// Replaces port 0 with the port that the system chose.
pub(crate) fn with_bound_ports(advertised: &NodeAddresses, bound: &NodeAddresses) -> NodeAddresses {
    combined(advertised, bound, |advertised, bound| match split_address(advertised) {
        (host, "0") => completed_address(host, bound),
        _ => advertised.to_owned(),
    })
}

impl Config {
    pub(super) fn complete_addresses(&mut self) {
        if let Some(typed) = &mut self.advertise {
            *typed = combined(typed, &self.listen, completed_address);
        }
        let advertised = self.advertised();
        for typed in self.advertise_to.values_mut() {
            *typed = combined(typed, &advertised, completed_address);
        }
    }

    /// Every address of this node with its dotted key, including the defaults of `advertise`.
    pub fn addresses(&self) -> Vec<(String, String)> {
        let own =
            [("listen".to_owned(), self.listen.clone()), ("advertise".into(), self.advertised())];
        let others =
            self.advertise_to.iter().map(|(to, all)| (format!("advertise_to.{to}"), all.clone()));
        let keys = |(table, all): (String, NodeAddresses)| {
            let NodeAddresses { resp, cluster_resp, rpc, http } = all;
            [("resp", resp), ("cluster_resp", cluster_resp), ("rpc", rpc), ("http", http)]
                .map(|(key, address)| (format!("{table}.{key}"), address))
        };
        let api = self.api.listen.iter().map(|address| ("listen.api".to_owned(), address.clone()));
        own.into_iter().chain(others).flat_map(keys).chain(api).collect()
    }

    pub(super) fn address_problems(&self) -> Vec<String> {
        let mut all = self.addresses();
        all.retain(|(key, _)| self.advertise.is_some() || !key.starts_with("advertise."));
        // One usable PD is enough to run, so a bad address beside it is only a warning.
        if !self.pd.iter().any(|address| is_address(address)) {
            all.extend(self.pd.iter().map(|address| ("pd".to_owned(), address.clone())));
        }
        all.retain(|(_, address)| !is_address(address));
        all.iter().map(|(key, address)| format!("{key} (`{address}`) must be host:port")).collect()
    }
}
