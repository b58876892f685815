//! The flags that open a standalone node to other machines.

use clap::Args;
use flotilla_node::config::{Config, Settings};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// Where a standalone node listens.
#[derive(Debug, Args)]
#[group(conflicts_with = "config")]
pub struct BindArgs {
    /// IP address of all ports of a standalone node, such as 0.0.0.0 in a container. Remote clients
    /// need a password. With 0.0.0.0, the cluster port advertises 127.0.0.1. Default: 127.0.0.1.
    #[arg(long, value_name = "IP")]
    bind: Option<IpAddr>,
    /// With --bind, also serve remote clients that have no password.
    #[arg(long, requires = "bind")]
    no_protected_mode: bool,
}

impl BindArgs {
    /// Moves the ports of a standalone configuration from loopback to the chosen address.
    pub fn apply(self, mut config: Config) -> Settings {
        let ip = self.bind.unwrap_or(Ipv4Addr::LOCALHOST.into());
        if ip.is_unspecified() {
            // Redis Cluster clients dial the advertised address, which cannot be a wildcard.
            config.advertise = Some(config.listen.clone());
        }
        let listen = &mut config.listen;
        let ports = [&mut listen.resp, &mut listen.cluster_resp, &mut listen.http];
        for address in ports.into_iter().chain(&mut config.api.listen) {
            move_to(ip, address);
        }
        let mut settings = Settings::from(config);
        settings.options.protected_mode = self.bind.is_some() && !self.no_protected_mode;
        settings
    }
}

/// Gives an address another IP, and keeps its port. A host name stays.
pub(crate) fn move_to(ip: IpAddr, address: &mut String) {
    if let Ok(local) = address.parse::<SocketAddr>() {
        *address = SocketAddr::new(ip, local.port()).to_string();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_opens_the_ports_in_protected_mode_and_is_not_advertised() {
        let apply = |bind: Option<&str>, no_protected_mode| {
            let args = BindArgs { bind: bind.map(|ip| ip.parse().unwrap()), no_protected_mode };
            args.apply(Config::standalone("data".into(), 7379))
        };
        let Settings { config, options, .. } = apply(Some("0.0.0.0"), false);
        assert_eq!([&config.listen.resp, &config.listen.http], ["0.0.0.0:7379", "0.0.0.0:7381"]);
        assert_eq!(config.advertised().cluster_resp, "127.0.0.1:7380");
        assert!(options.protected_mode);
        for (bind, warns) in [(Some("::"), true), (None, false)] {
            let settings = apply(bind, bind.is_some());
            assert_eq!(settings.warning_without_password().is_some(), warns, "{bind:?}");
        }
        let mut open = apply(Some("0.0.0.0"), true);
        (open.options.forwarding_port, open.options.sentinel_port) = (Some(7390), Some(0));
        let warning = open.warning_without_password().unwrap();
        assert!(warning.contains("0.0.0.0:7390, a free port of 0.0.0.0"), "{warning}");
    }
}
