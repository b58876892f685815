//! The witness of a demo: one process in a datacenter of its own, both named `witness`.

use super::layout::{DemoSpec, Layout, Mode, PORTS, Process};
use crate::exit::Exit;
use flotilla_topology::ids::{ClusterId, Role};

/// The name of the process and of its datacenter.
pub const NAME: &str = "witness";

/// A voter without data. It takes the id and the PD's ports that a further cluster would have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Witness {
    pub id: ClusterId,
    /// Internal port.
    pub rpc: String,
    /// Metrics and health.
    pub http: String,
}

impl Witness {
    /// The witness that `spec` asks for, if any.
    pub fn of(spec: &DemoSpec) -> anyhow::Result<Option<Witness>> {
        let clusters = spec.datacenters.len();
        if !spec.witness {
            return Ok(None);
        }
        if spec.mode == Mode::Stretched || clusters < 2 {
            return Err(Exit::usage("--witness applies only to linked clusters; omit it"));
        }
        if spec.datacenters.iter().any(|name| name == NAME) {
            return Err(Exit::usage(format!("--datacenters: `{NAME}` is the witness' own name")));
        }
        let at = |port| format!("127.0.0.1:{}", usize::from(spec.port) + clusters * PORTS + port);
        Ok(Some(Witness { id: ClusterId(clusters as u8 + 1), rpc: at(80), http: at(90) }))
    }

    /// Its process, which has the role of a PD in its certificate.
    pub fn process(&self) -> Process {
        Process {
            name: NAME.to_owned(),
            role: Role::Pd,
            cluster: self.id,
            cluster_name: NAME.to_owned(),
            datacenter: NAME.to_owned(),
            http: self.http.clone(),
            resp: None,
        }
    }
}

impl Process {
    /// Whether this is the witness. The names of all other processes contain a `-`.
    pub fn is_witness(&self) -> bool {
        self.name == NAME
    }
}

impl Layout {
    /// All datacenters between which the network is emulated, including that of the witness.
    pub fn sites(&self) -> Vec<&str> {
        let witness = self.witness.as_ref().map(|_| NAME);
        self.datacenters.iter().map(String::as_str).chain(witness).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::files;
    use super::super::routes::Routes;
    use super::*;
    use crate::serve::witness::WitnessConfig;
    use flotilla_chaos::wan::Relay;
    use std::time::Duration;

    #[tokio::test]
    async fn each_cluster_reaches_the_witness_through_its_own_relay_port() {
        let layout = Layout::new(&DemoSpec { witness: true, ..DemoSpec::default() }).unwrap();
        let (dir, relay) = (tempfile::tempdir().unwrap(), Relay::new(0).unwrap());
        let config = |name| files::config(dir.path(), name);
        let routes = Routes::open(&relay, &layout).await.unwrap();
        files::prepare(dir.path(), &layout).unwrap();
        files::write(dir.path(), &layout, &routes, Duration::from_millis(60)).unwrap();
        let own = WitnessConfig::load(&config(NAME)).unwrap();
        assert_eq!((own.id, own.listen.rpc.as_str()), (ClusterId(3), "127.0.0.1:7280"));
        let [east, west] = ["east-pd", "west-pd"].map(|pd| {
            let witnesses =
                flotilla_pd::Settings::load(&config(pd)).unwrap().config.witnesses().unwrap();
            witnesses[&own.id].1.clone()
        });
        assert!(east != west && east != own.listen.rpc && west != own.listen.rpc);
    }

    #[test]
    fn a_witness_needs_linked_clusters_and_its_name() {
        let spec = DemoSpec { witness: true, ..DemoSpec::default() };
        for (spec, cause) in [
            (DemoSpec { mode: Mode::Stretched, ..spec.clone() }, "--witness"),
            (DemoSpec { datacenters: vec!["a".into()], ..spec.clone() }, "--witness"),
            (DemoSpec { datacenters: vec!["a".into(), NAME.into()], ..spec.clone() }, "own name"),
            (DemoSpec { port: 65_300, ..spec }, "--port"),
        ] {
            let error = Layout::new(&spec).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
