//! `flotilla cert`: creates and inspects the certificates used for mutual TLS between processes.
//!
//! ```text
//! flotilla cert authority --out ca/
//! flotilla cert issue --authority ca/ --cluster 1 --role node --name east-n1 --out certs/
//! flotilla cert show certs/node-east-n1.pem
//! ```
//! Existing files are never overwritten. Private keys are readable only by their owner and are
//! never printed.

use crate::admin::state::{ClientFiles, StateFile, VARIABLE};
use anyhow::{Context, bail};
use clap::{Args, Subcommand, ValueEnum};
use flotilla_net::tls::Tls;
use flotilla_net::tls::issue::{Authority, Request};
use flotilla_topology::ids::{ClusterId, Identity, Role};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde_json::json;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

/// What `flotilla cert` takes.
#[derive(Debug, Args)]
pub struct CertArgs {
    #[command(subcommand)]
    command: Command,
    /// Print the result as JSON.
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Create a certificate authority (CA). Give ca.pem to every process; keep ca.key away from all
    /// of them.
    Authority {
        /// Directory for ca.pem and ca.key.
        #[arg(long)]
        out: PathBuf,
        /// Subject name of the CA certificate.
        #[arg(long, default_value = "Flotilla authority")]
        name: String,
        /// Validity period in days.
        #[arg(long, default_value_t = 3650)]
        days: u32,
    },
    /// Issue a certificate for one process.
    Issue(IssueArgs),
    /// Issue an operator's own certificates for all clusters, with a state file that uses them.
    /// `flotilla events` names each caller by its certificate.
    Operator(OperatorArgs),
    /// Print the contents of a certificate. Exit code 1 if no process would accept it.
    Show {
        /// Certificate file in PEM format.
        file: PathBuf,
    },
}

#[derive(Debug, Args)]
struct IssueArgs {
    /// Directory with ca.pem and ca.key.
    #[arg(long)]
    authority: PathBuf,
    /// Id of the cluster or the witness, 1 to 255.
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..))]
    cluster: u8,
    /// Role of the process.
    #[arg(long)]
    role: RoleArg,
    /// Name of the process, unique for its role within the cluster.
    #[arg(long)]
    name: String,
    /// Directory for `<role>-<name>.pem`, `<role>-<name>.key` and `ca.pem`.
    #[arg(long)]
    out: PathBuf,
    /// DNS name to include for other TLS tools; Flotilla does not check it. May be repeated.
    #[arg(long)]
    dns: Vec<String>,
    /// IP address to include for other TLS tools. May be repeated.
    #[arg(long)]
    ip: Vec<IpAddr>,
    /// Validity period in days.
    #[arg(long, default_value_t = 365)]
    days: u32,
}

#[derive(Debug, Args)]
struct OperatorArgs {
    /// Directory with ca.pem and ca.key.
    #[arg(long)]
    authority: PathBuf,
    /// State file that lists the clusters, such as the clusters.json of `flotilla topology render`.
    #[arg(long, value_name = "FILE")]
    state: PathBuf,
    /// Name of the operator.
    #[arg(long)]
    name: String,
    /// New directory for the certificates and the operator's clusters.json.
    #[arg(long)]
    out: PathBuf,
    /// Validity period in days.
    #[arg(long, default_value_t = 365)]
    days: u32,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum RoleArg {
    Node,
    Syncer,
    Pd,
    /// The same as `pd`: a witness votes as a PD does.
    Witness,
    Client,
}

impl From<RoleArg> for Role {
    fn from(role: RoleArg) -> Role {
        match role {
            RoleArg::Node => Role::Node,
            RoleArg::Syncer => Role::Syncer,
            RoleArg::Pd | RoleArg::Witness => Role::Pd,
            RoleArg::Client => Role::Client,
        }
    }
}

/// Runs `flotilla cert`. An error is one line for the user.
pub fn run(args: CertArgs) -> anyhow::Result<ExitCode> {
    let (text, value, code) = match args.command {
        Command::Authority { out, name, days } => authority(&out, &name, days)?,
        Command::Issue(issue_args) => issue(issue_args)?,
        Command::Operator(operator_args) => operator(operator_args)?,
        Command::Show { file } => show(&file)?,
    };
    if args.json {
        println!("{value}");
    } else {
        println!("{text}");
    }
    Ok(code)
}

type Outcome = (String, serde_json::Value, ExitCode);

fn authority(out: &Path, name: &str, days: u32) -> anyhow::Result<Outcome> {
    Authority::create(name, days)?.save(out)?;
    let (cert, key) = (out.join("ca.pem"), out.join("ca.key"));
    let text = format!(
        "{} (give it to every process)\n{} (anyone with this key can impersonate any process: keep \
         it offline)",
        cert.display(),
        key.display()
    );
    Ok((text, json!({"ca": cert, "key": key}), ExitCode::SUCCESS))
}

fn issue(args: IssueArgs) -> anyhow::Result<Outcome> {
    let identity = Identity {
        cluster: ClusterId(args.cluster),
        role: args.role.into(),
        name: checked_name(args.name)?,
    };
    let authority = Authority::load(&args.authority)?;
    let uri = identity.to_string();
    let request = Request { identity, dns: args.dns, ips: args.ip, days: args.days };
    let files = authority.issue_files(&request, &args.out)?;
    let text =
        format!("{uri}\n{}\n{}\n{}", files.cert.display(), files.key.display(), files.ca.display());
    let value = json!({
        "identity": uri, "cert": files.cert, "key": files.key, "ca": files.ca,
    });
    Ok((text, value, ExitCode::SUCCESS))
}

fn operator(args: OperatorArgs) -> anyhow::Result<Outcome> {
    let (name, authority) = (checked_name(args.name)?, Authority::load(&args.authority)?);
    let (mut state, file) = (StateFile::load(&args.state)?, args.out.join("clusters.json"));
    if args.out.read_dir().is_ok_and(|mut entries| entries.next().is_some()) {
        bail!("{} is not empty: pass a new directory", args.out.display());
    }
    for ClientFiles { ca, .. } in state.clusters.iter().filter_map(|it| it.client.as_ref()) {
        let trusted = CertificateDer::pem_file_iter(ca);
        let mut trusted =
            trusted.with_context(|| format!("cannot read {}", ca.display()))?.flatten();
        let own = CertificateDer::from_pem_slice(authority.cert_pem().as_bytes())?;
        if !trusted.any(|it| it == own) {
            bail!("{} is not the CA that {} trusts", args.authority.display(), ca.display());
        }
    }
    for cluster in &mut state.clusters {
        let identity = Identity { cluster: cluster.id, role: Role::Client, name: name.clone() };
        let request = Request { identity, dns: Vec::new(), ips: Vec::new(), days: args.days };
        let dir = args.out.join(format!("cluster-{}", cluster.id));
        let issued = authority.issue_files(&request, &dir)?;
        // While the CA is being replaced, the servers' certificates may be those of the other one.
        if let Some(ClientFiles { ca, .. }) = &cluster.client {
            std::fs::copy(ca, &issued.ca)
                .with_context(|| format!("cannot copy {}", ca.display()))?;
        }
        let relative = |path: PathBuf| path.strip_prefix(&args.out).map(Path::to_owned);
        let (ca, cert, key) = (relative(issued.ca)?, relative(issued.cert)?, relative(issued.key)?);
        cluster.client = Some(ClientFiles { ca, cert, key });
    }
    state.save(&file).with_context(|| format!("cannot write {}", file.display()))?;
    let text = format!("{} (pass it as --state, or set {VARIABLE} to it)", file.display());
    Ok((text, json!({ "state": file }), ExitCode::SUCCESS))
}

/// Names become file names, metric labels and parts of URIs.
fn checked_name(name: String) -> anyhow::Result<String> {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    if name.is_empty() || name.len() > 63 || !name.chars().all(plain) || name.starts_with('.') {
        bail!(
            "the name {name:?} cannot be used: it must be 1 to 63 letters, digits, `-`, `_` or `.`"
        );
    }
    Ok(name)
}

fn show(file: &Path) -> anyhow::Result<Outcome> {
    let pem = std::fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    let Ok(der) = CertificateDer::from_pem_slice(&pem) else {
        bail!("{} has no certificate in PEM format: pass a .pem file", file.display());
    };
    let Ok((_, cert)) = X509Certificate::from_der(&der) else {
        bail!("{} is not an X.509 certificate", file.display());
    };
    let identity = Tls::peer_identity(std::slice::from_ref(&der));
    let (from, until) = (cert.validity().not_before, cert.validity().not_after);
    let now_s = i64::try_from(flotilla_base::clock::wall_ms() / 1000)?;
    let days_left = (until.timestamp() - now_s).div_euclid(24 * 3600);
    let valid = from.timestamp() <= now_s && now_s <= until.timestamp();
    let who = match &identity {
        Ok(identity) => identity.to_string(),
        Err(_) if cert.is_ca() => "certificate authority".to_owned(),
        Err(error) => error.to_string(),
    };
    let text = format!(
        "identity    {who}\nsubject     {}\nissuer      {}\nvalid from  {from}\nvalid until {until} \
         ({days_left} days left)\nnames       {}",
        cert.subject(),
        cert.issuer(),
        names(&cert).join(", "),
    );
    let value = json!({
        "identity": identity.as_ref().ok().map(ToString::to_string),
        "authority": cert.is_ca(),
        "subject": cert.subject().to_string(),
        "issuer": cert.issuer().to_string(),
        "valid_from_s": from.timestamp(),
        "valid_until_s": until.timestamp(),
        "valid": valid,
        "days_left": days_left,
        "names": names(&cert),
    });
    let usable = valid && (identity.is_ok() || cert.is_ca());
    Ok((text, value, if usable { ExitCode::SUCCESS } else { ExitCode::FAILURE }))
}

fn names(cert: &X509Certificate<'_>) -> Vec<String> {
    let Ok(Some(names)) = cert.subject_alternative_name() else { return Vec::new() };
    let general = &names.value.general_names;
    general.iter().map(name).collect()
}

fn name(name: &GeneralName<'_>) -> String {
    match name {
        GeneralName::DNSName(dns) => (*dns).to_owned(),
        GeneralName::URI(uri) => (*uri).to_owned(),
        GeneralName::IPAddress(bytes) => address(bytes),
        other => other.to_string(),
    }
}

fn address(bytes: &[u8]) -> String {
    if let Ok(v4) = <[u8; 4]>::try_from(bytes) {
        return IpAddr::from(v4).to_string();
    }
    match <[u8; 16]>::try_from(bytes) {
        Ok(v6) => IpAddr::from(v6).to_string(),
        Err(_) => format!("{bytes:02x?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use std::os::unix::fs::PermissionsExt;

    #[derive(Debug, Parser)]
    struct Cli {
        #[command(flatten)]
        args: CertArgs,
    }

    fn flotilla_cert(args: &[&str]) -> anyhow::Result<ExitCode> {
        let cli = Cli::try_parse_from([&["cert"], args].concat())?;
        run(cli.args)
    }

    #[test]
    fn an_authority_issues_and_nothing_is_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let (ca, out) = (dir.path().join("ca"), dir.path().join("certs"));
        let (ca, out) = (ca.to_str().unwrap(), out.to_str().unwrap());
        assert_eq!(flotilla_cert(&["authority", "--out", ca]).unwrap(), ExitCode::SUCCESS);
        let again = flotilla_cert(&["authority", "--out", ca]).unwrap_err().to_string();
        assert!(again.contains("already exists"), "{again}");

        let issue = |cluster: &str, name: &str| {
            flotilla_cert(&[
                "issue",
                "--authority",
                ca,
                "--cluster",
                cluster,
                "--role",
                "node",
                "--name",
                name,
                "--out",
                out,
                "--dns",
                "east.example",
                "--ip",
                "10.0.0.7",
            ])
        };
        assert_eq!(issue("1", "east-n1").unwrap(), ExitCode::SUCCESS);
        assert_eq!(issue("1", "east-n2").unwrap(), ExitCode::SUCCESS);
        assert!(issue("1", "east-n1").unwrap_err().to_string().contains("already exists"));
        assert!(issue("0", "east-n3").is_err());
        assert!(issue("1", "../n3").unwrap_err().to_string().contains("cannot be used"));

        let cert = format!("{out}/node-east-n1.pem");
        let (text, value, _) = show(Path::new(&cert)).unwrap();
        assert!(text.contains("flotilla://1/node/east-n1"), "{text}");
        assert_eq!(value["identity"], "flotilla://1/node/east-n1");
        assert_eq!(value["valid"], true);
        let days_left = value["days_left"].as_i64().unwrap();
        assert!((364..=365).contains(&days_left), "{days_left}"); // 365 within the first second
        let names = value["names"].to_string();
        assert!(names.contains("east.example") && names.contains("10.0.0.7"), "{names}");
        for key in [format!("{out}/node-east-n1.key"), format!("{ca}/ca.key")] {
            let mode = std::fs::metadata(&key).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "{key}");
        }
        let no_pem = show(Path::new(&format!("{out}/node-east-n1.key"))).unwrap_err();
        assert!(no_pem.to_string().contains("no certificate"), "{no_pem}");
    }
}
