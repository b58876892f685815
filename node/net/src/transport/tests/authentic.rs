//! Mutual authentication: clients and servers without the right certificate are rejected.

use super::*;
use rcgen::{CertificateParams, Issuer, KeyPair};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

struct Fixture {
    authority: Authority,
    probe: Arc<Probe>,
    server: Server,
}

async fn fixture() -> Fixture {
    let (authority, probe) = (authority(), Arc::new(Probe::default()));
    let tls = node(&authority, "a");
    let server = Server::bind("127.0.0.1:0", &tls, nodes_of_1, probe.clone()).await.unwrap();
    Fixture { authority, probe, server }
}

impl Fixture {
    /// Asserts that a call with this certificate fails, with `why` in the reason.
    async fn refuses(&self, tls: &Tls, expect: Expect, why: &str) {
        let client = Client::new(self.server.local_addr().to_string(), tls, expect);
        match echo(&client, Class::Data, "let me in").await {
            Err(RpcError::Unreachable(reason)) => assert!(reason.contains(why), "{reason}"),
            other => panic!("expected no way through, not {other:?}"),
        }
        assert_eq!(self.probe.calls.load(Ordering::SeqCst), 0);
    }
}

#[tokio::test]
async fn unknown_peers_and_wrong_roles_are_refused() {
    let fixture = fixture().await;
    let issue = |cluster, role| fixture.authority.tls(identity(cluster, role, "b")).unwrap();
    let message = "may not connect to this port";
    fixture.refuses(&issue(2, Role::Node), any_node(), message).await;
    fixture.refuses(&issue(1, Role::Client), any_node(), message).await;
    fixture.refuses(&issue(1, Role::Syncer), any_node(), message).await;
    // With another CA, the client does not trust the server, whatever the CAs' names.
    let other = Authority::create("test", 1).unwrap();
    fixture.refuses(&node(&other, "b"), any_node(), "not from the same CA").await;
    let other = Authority::create("another name", 1).unwrap();
    fixture.refuses(&node(&other, "b"), any_node(), "not from the same CA").await;
}

#[tokio::test]
async fn an_http_port_is_recognised_as_the_wrong_port() {
    use crate::http::{Health, Http};
    let health = || Health::new(true, serde_json::json!({}));
    let http = Http::bind("127.0.0.1:0", health, axum::Router::new()).await.unwrap();
    let client = Client::new(http.local_addr().to_string(), &node(&authority(), "b"), any_node());
    let error = echo(&client, Class::Data, "hello").await.unwrap_err().to_string();
    assert!(error.contains("use the address of an `rpc` port"), "{error}");
}

#[test]
fn a_certificate_of_another_ca_is_refused_at_start() {
    let issued = authority().issue(&Request::of(identity(1, Role::Node, "a"))).unwrap();
    let error = Tls::from_pem(authority().cert_pem(), &issued.cert_pem, &issued.key_pem);
    let error = error.unwrap_err().to_string();
    assert!(error.contains("not issued by the CA in the `ca` file"), "{error}");
}

#[tokio::test]
async fn a_client_accepts_only_the_expected_identity() {
    let fixture = fixture().await;
    let tls = node(&fixture.authority, "b");
    let wrong = [
        Expect { cluster: ClusterId(2), ..any_node() },
        Expect { role: Role::Pd, ..any_node() },
        Expect { name: Some("c".into()), ..any_node() },
    ];
    for expect in wrong {
        fixture.refuses(&tls, expect, "found flotilla://1/node/a").await;
    }
    let right = Expect { name: Some("a".into()), ..any_node() };
    let client = Client::new(fixture.server.local_addr().to_string(), &tls, right);
    assert_eq!(echo(&client, Class::Data, "x").await.unwrap(), "x");
}

/// Connects with a plain rustls client.
async fn raw(
    fixture: &Fixture,
    config: rustls::ClientConfig,
) -> std::io::Result<tokio_rustls::client::TlsStream<TcpStream>> {
    let tcp = TcpStream::connect(fixture.server.local_addr()).await?;
    let name = "localhost".try_into().unwrap();
    TlsConnector::from(Arc::new(config)).connect(name, tcp).await
}

fn stock(
    authority: &str,
) -> rustls::ConfigBuilder<rustls::ClientConfig, rustls::client::WantsClientCert> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(authority.as_bytes()).unwrap()).unwrap();
    let provider = Arc::new(crate::tls::crypto_provider());
    rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(roots)
}

async fn is_cut_off(stream: std::io::Result<tokio_rustls::client::TlsStream<TcpStream>>) {
    // In TLS 1.3 the client's side of the handshake may end before the server has refused.
    let Ok(mut stream) = stream else { return };
    let mut byte = [0];
    assert!(matches!(stream.read(&mut byte).await, Err(_) | Ok(0)));
}

#[tokio::test]
async fn a_client_without_certificate_is_cut_off() {
    let fixture = fixture().await;
    let config = stock(fixture.authority.cert_pem()).with_no_client_auth();
    is_cut_off(raw(&fixture, config).await).await;
    assert_eq!(fixture.probe.calls.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn a_certificate_without_identity_is_cut_off() {
    let authority = authority();
    let dir = tempfile::tempdir().unwrap();
    authority.save(dir.path()).unwrap();
    let key_pem = std::fs::read_to_string(dir.path().join("ca.key")).unwrap();
    let ca_key = KeyPair::from_pem(&key_pem).unwrap();
    let issuer = Issuer::from_ca_cert_pem(authority.cert_pem(), ca_key).unwrap();
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    let cert = params.signed_by(&key, &issuer).unwrap();

    let refused = Tls::from_pem(authority.cert_pem(), &cert.pem(), &key.serialize_pem());
    let refused = refused.unwrap_err().to_string();
    assert!(refused.contains("without an identity"), "{refused}");

    let probe = Arc::new(Probe::default());
    let tls = node(&authority, "a");
    let server = Server::bind("127.0.0.1:0", &tls, |_| true, probe.clone()).await.unwrap();
    let fixture = Fixture { authority, probe, server };
    let config = stock(fixture.authority.cert_pem())
        .with_client_auth_cert(
            vec![cert.der().clone()],
            PrivateKeyDer::from_pem_slice(key.serialize_pem().as_bytes()).unwrap(),
        )
        .unwrap();
    is_cut_off(raw(&fixture, config).await).await;
    assert_eq!(fixture.probe.calls.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn no_session_is_ever_resumed() {
    let fixture = fixture().await;
    let issued = fixture.authority.issue(&Request::of(identity(1, Role::Node, "b"))).unwrap();
    let config = stock(fixture.authority.cert_pem())
        .with_client_auth_cert(
            vec![CertificateDer::from_pem_slice(issued.cert_pem.as_bytes()).unwrap()],
            PrivateKeyDer::from_pem_slice(issued.key_pem.as_bytes()).unwrap(),
        )
        .unwrap(); // with rustls' own defaults: this client would resume if it could
    for _ in 0..2 {
        let mut stream = raw(&fixture, config.clone()).await.unwrap();
        frame::write_one(
            &mut stream,
            &frame::Frame::plain(frame::Sort::Hello, 0, frame::hello(Class::Data)),
        )
        .await
        .unwrap();
        let welcome = frame::FrameReader::handshake().one(&mut stream).await.unwrap();
        assert_eq!(welcome.sort, frame::Sort::Welcome);
        let kind = stream.get_ref().1.handshake_kind();
        assert_eq!(kind, Some(rustls::HandshakeKind::Full));
    }
}
