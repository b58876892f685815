//! PD against a real etcd that requires TLS, a client certificate and a login.

use crate::world::*;
use etcd_client::{Certificate, Client, ConnectOptions, Identity, Permission, TlsOptions};
use flotilla_net::tls::TlsFiles;
use flotilla_net::tls::issue::{Authority, Request};
use flotilla_pd::config::{EtcdAccess, EtcdConfig, EtcdTls, StoreConfig};
use flotilla_pd::{Config, Pd};
use flotilla_topology::api::PdRequest;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const LEADER_KEY: &str = "/flotilla/1/leader";

struct Etcd(Child);

impl Drop for Etcd {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts an etcd whose tokens expire after two seconds; returns its endpoint too.
fn start_etcd(dir: &Path, files: &TlsFiles) -> (Etcd, String) {
    let held = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let [client, peer] = held.map(|listener| listener.local_addr().unwrap());
    let (client, peer) = (format!("https://{client}"), format!("http://{peer}"));
    let tokens = format!("jwt,priv-key={},sign-method=HS256,ttl=2s", files.key.display());
    let mut etcd = Command::new("etcd");
    etcd.args(["--name", "m", "--initial-cluster", &format!("m={peer}"), "--bcrypt-cost", "4"])
        .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
        .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
        .args(["--auth-token", &tokens, "--client-cert-auth", "--data-dir"])
        .arg(dir.join("data"));
    for (flag, path) in ["--trusted-ca-file", "--cert-file", "--key-file"].iter().zip(files.paths())
    {
        etcd.arg(flag).arg(path);
    }
    let process = etcd.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    (Etcd(process.expect("etcd is needed for this test: `make setup` installs it")), client)
}

async fn connect(endpoint: &str, files: &TlsFiles, user: Option<&str>) -> Client {
    let [ca, cert, key] = files.paths().map(|path| std::fs::read(path).unwrap());
    let tls = TlsOptions::new().ca_certificate(Certificate::from_pem(ca));
    let mut options = ConnectOptions::new().with_tls(tls.identity(Identity::from_pem(cert, key)));
    if let Some(user) = user {
        options = options.with_user(user, user);
    }
    Client::connect([endpoint], Some(options)).await.unwrap()
}

async fn wait(what: &str, mut is_so: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !is_so().await {
        assert!(Instant::now() < deadline, "{what}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// The user `pd` may use Flotilla's keys only.
async fn enable_logins(mut admin: Client) {
    wait("etcd starts", async || admin.get("a", None).await.is_ok()).await;
    for name in ["root", "pd"] {
        admin.user_add(name, name, None).await.unwrap();
        admin.role_add(name).await.unwrap();
        admin.user_grant_role(name, name).await.unwrap();
    }
    let keys = Permission::read_write("/flotilla/").with_prefix();
    admin.role_grant_permission("pd", keys).await.unwrap();
    admin.auth_enable().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pd_logs_in_over_tls_and_keeps_its_lead_when_its_token_expires() {
    let (world, dir) = (World::new(), tempfile::tempdir().unwrap());
    let identity = "flotilla://1/client/etcd".parse().unwrap();
    let request = Request { ips: vec![Ipv4Addr::LOCALHOST.into()], ..Request::of(identity) };
    let files = Authority::create("etcd", 400).unwrap().issue_files(&request, dir.path()).unwrap();
    let (_etcd, endpoint) = start_etcd(dir.path(), &files);
    enable_logins(connect(&endpoint, &files, None).await).await;

    let (password, mut access) = (dir.path().join("password"), EtcdAccess::default());
    let TlsFiles { ca, cert, key } = files.clone();
    access.tls = Some(EtcdTls { ca, cert: Some(cert), key: Some(key) });
    (access.user, access.password_file) = (Some("pd".into()), Some(password.clone()));
    let etcd = EtcdConfig { endpoints: vec![endpoint.clone()], lease_seconds: 10 };
    let store = StoreConfig::SecuredEtcd(etcd, access.into());
    let config = Config { store, ..world.config("pd-1") };
    let missing = Pd::start(config.clone()).await.err().unwrap().to_string();
    assert!(missing.contains("cannot read the password file"), "{missing}");
    std::fs::write(&password, "wrong\n").unwrap();
    let pd = start(config).await;
    // The password is read again for each attempt.
    std::fs::write(&password, "pd\n").unwrap();
    let admin = world.admin(&[&pd]);
    until("PD leads", &mut admin.watch_map(), |_| true).await;
    world.three_nodes(&[&pd]).await;

    let lead = async |root: &mut Client| {
        root.get(LEADER_KEY, None).await.map(|found| found.kvs()[0].create_revision())
    };
    let mut root = connect(&endpoint, &files, Some("root")).await;
    let first = lead(&mut root).await.unwrap();
    wait("a token that is younger than PD's expires", async || lead(&mut root).await.is_err())
        .await;
    world.three_nodes(&[&pd]).await;
    admin.call(PdRequest::CreateNamespace { spec: spec("jobs") }).await.unwrap();
    assert_eq!(lead(&mut connect(&endpoint, &files, Some("root")).await).await.unwrap(), first);
    pd.shutdown().await;
}
