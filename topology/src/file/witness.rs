//! The `[[witness]]` tables of a topology file.

use crate::ids::ClusterId;
use serde::Serialize;

/// The most witnesses that a file may declare: every node asks each of them twice a second.
pub const WITNESSES_MAX: usize = 4;

/// A process without data that votes in automatic failovers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Witness {
    /// 1 to 255, and no cluster's id. It is in the witness' certificate.
    pub id: ClusterId,
    /// Its name, as in its certificate.
    pub name: String,
    /// Its datacenter, which has no other voter.
    pub datacenter: String,
    /// `host:port` where the nodes and PDs of all clusters reach it.
    pub rpc: String,
}

impl Witness {
    /// A witness for a file that a program writes.
    pub fn new(id: ClusterId, name: &str, datacenter: &str, rpc: &str) -> Witness {
        Witness { id, name: name.into(), datacenter: datacenter.into(), rpc: rpc.into() }
    }

    /// Its table, to append to [`super::TopologyFile::to_toml`].
    pub fn to_toml(&self) -> String {
        let keys = toml::to_string(self).expect("a witness consists of strings and an integer");
        format!("\n[[witness]]\n{keys}")
    }
}

#[cfg(test)]
mod tests {
    use crate::Topology;
    use crate::plan::Deployment;
    use crate::testing::with_witness;
    use proptest::prelude::*;

    #[test]
    fn a_witness_gets_the_address_of_its_host_and_is_written_back() {
        let Deployment { topology, hosts, witnesses, .. } =
            Deployment::parse(&with_witness()).unwrap();
        assert_eq!(witnesses[0].rpc, "10.0.9.11:7700");
        assert_eq!((hosts.all.len(), hosts.witnesses[0].cluster), (6, witnesses[0].id));
        let written = topology.file.to_toml() + &witnesses[0].to_toml();
        assert_eq!(Topology::parse_with_witnesses(&written).unwrap(), (topology, witnesses));
        let without = written.replace("rpc = \"10.0.9.11:7700\"", "");
        assert!(Topology::parse(&without).unwrap_err().to_string().contains("without an address"));
    }

    #[test]
    fn each_mistake_in_a_witness_is_named() {
        let (id, roles, rpc) = ("id = 100", "roles = [\"witness\"]", "# rpc = ");
        let place = "name = \"london\"\ndatacenter = \"london\"";
        let host =
            "[[host]]\nname = \"london-1\"\naddress = \"10.0.9.11\"\ndatacenter = \"london\"\n";
        let (whole, second) =
            (format!("{host}{roles}"), host.replace("-1", "-2").replace(".11", ".12"));
        let twin = "[[witness]]\nid = 101\nname = 'w'\ndatacenter = 'london'\nrpc = 'w:1'\n";
        for (right, wrong, cause) in [
            (id, "id = 2", "witness id 2 is the id of cluster virginia"),
            (id, "id = 256", "witness id 256 is not from 1 to 255"),
            (id, "", "witness without an id"),
            (place, "name = 'paris'\ndatacenter = 'london'", "both a cluster and a witness"),
            (place, "name = 'w'\ndatacenter = 'paris'", "shares datacenter paris with cluster"),
            (place, "name = 'w'\ndatacenter = 'mars'", "datacenter \"mars\" is unknown"),
            (place, "name = 'w'", "witness without a datacenter"),
            (rpc, "rpc = 'nowhere' #", "witness address \"nowhere\" is not host:port"),
            (roles, "roles = ['witness', 'node']", "the witness and nothing else"),
            (roles, "roles = []", "the witness and nothing else"),
            (roles, "settings.pd.log = 'info'", "takes no cluster, settings or files"),
            (roles, "ports.witness_http = 7700", "witness_rpc and witness_http are both 7700"),
            (roles, &second, "witness london has two hosts"),
            (roles, &twin.repeat(2), "no more than 2 witnesses"),
            (roles, twin, "a witness in datacenter london is already on line"),
            ("roles = [\"node\"]", "roles = ['witness']", "its datacenter has no witness"),
            ("\"london-1\"", "'paris-1'", "host paris-1 is already on line"),
            (&whole, "", "neither a host nor an address"),
        ] {
            assert!(with_witness().contains(right), "{right}");
            let problems = Topology::parse(&with_witness().replace(right, wrong)).expect_err(wrong);
            assert!(problems.to_string().contains(cause), "{wrong}: {problems}");
        }
    }

    proptest! {
        #[test]
        fn a_damaged_file_is_refused_or_has_witnesses_with_addresses(
            back in 1usize..400, len in 0usize..30, with in ".{0,5}",
        ) {
            let mut chars: Vec<char> = with_witness().chars().collect();
            let start = chars.len() - back;
            chars.splice(start..(start + len).min(chars.len()), with.chars());
            if let Ok((_, all)) = Topology::parse_with_witnesses(&String::from_iter(chars)) {
                prop_assert!(all.iter().all(|witness| witness.rpc.contains(':')));
            }
        }
    }
}
