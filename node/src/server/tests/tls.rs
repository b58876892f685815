//! Tests of TLS on the client ports.

use super::*;
use crate::server::tls::{Encrypted, HANDSHAKE_MAX};
use flotilla_net::tls::TlsFiles;
use flotilla_net::tls::client_port::{ClientTls, ClientTlsFiles};
use flotilla_net::tls::issue::{Authority, Request};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion};
use std::io;
use tempfile::TempDir;
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// A certificate from an authority of its own.
fn certificate() -> (TempDir, TlsFiles) {
    let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::create("test", 1).unwrap());
    let request = Request::of("flotilla://1/node/n1".parse().unwrap());
    let files = authority.issue_files(&request, dir.path()).unwrap();
    (dir, files)
}

fn settings(files: &TlsFiles) -> ClientTlsFiles {
    ClientTlsFiles {
        cert: files.cert.clone(),
        key: files.key.clone(),
        ca: None,
        client_cert_optional: false,
        allow_plaintext: false,
    }
}

fn connector(
    server: &TlsFiles,
    own: Option<&TlsFiles>,
    version: &'static SupportedProtocolVersion,
) -> TlsConnector {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(&server.ca).unwrap()).unwrap();
    let provider = Arc::new(flotilla_net::tls::crypto_provider());
    let builder = ClientConfig::builder_with_provider(provider).with_protocol_versions(&[version]);
    let builder = builder.unwrap().with_root_certificates(roots);
    let config = match own {
        None => builder.with_no_client_auth(),
        Some(own) => {
            let chain = vec![CertificateDer::from_pem_file(&own.cert).unwrap()];
            let key = PrivateKeyDer::from_pem_file(&own.key).unwrap();
            builder.with_client_auth_cert(chain, key).unwrap()
        }
    };
    TlsConnector::from(Arc::new(config))
}

async fn serve(files: &ClientTlsFiles) -> (Server, SocketAddr) {
    let server = Server::new(Fake::new(), ServerConfig::default()).unwrap();
    let server = server.with_tls(Some(ClientTls::load(files).unwrap()));
    let address = server.listen(ClientPort::Plain, "127.0.0.1:0").await.unwrap();
    (server, address)
}

async fn ping(address: SocketAddr, connector: TlsConnector) -> io::Result<String> {
    let stream = TcpStream::connect(address).await?;
    let mut stream = connector.connect("localhost".try_into().unwrap(), stream).await?;
    stream.write_all(b"PING\r\nQUIT\r\n").await?;
    let mut replies = String::new();
    stream.read_to_string(&mut replies).await?;
    Ok(replies)
}

#[tokio::test]
async fn client_certificates_are_ignored_optional_or_required_in_both_versions() {
    let ((_a, own), (_b, trusted), (_c, foreign)) = (certificate(), certificate(), certificate());
    for (ca, client_cert_optional, admitted) in [
        (None, false, [true, true, true]),
        (Some(trusted.ca.clone()), true, [true, true, false]),
        (Some(trusted.ca.clone()), false, [false, true, false]),
    ] {
        let files = ClientTlsFiles { ca, client_cert_optional, ..settings(&own) };
        let (_server, address) = serve(&files).await;
        for (shown, admitted) in [None, Some(&trusted), Some(&foreign)].into_iter().zip(admitted) {
            for version in [&TLS12, &TLS13] {
                let replies = ping(address, connector(&own, shown, version)).await.ok();
                let expected = admitted.then_some("+PONG\r\n+OK\r\n");
                assert_eq!(replies.as_deref(), expected, "{files:?} {shown:?} {version:?}");
            }
        }
    }
}

#[tokio::test]
async fn a_client_without_tls_gets_an_error_unless_plaintext_is_allowed() {
    let (_dir, own) = certificate();
    let (_server, address) = serve(&settings(&own)).await;
    assert!(talk(address, b"PING\r\n").await.starts_with("-ERR this port requires TLS"));
    let (_server, address) =
        serve(&ClientTlsFiles { allow_plaintext: true, ..settings(&own) }).await;
    assert_eq!(talk(address, b"PING\r\n").await, "+PONG\r\n");
    assert!(ping(address, connector(&own, None, &TLS13)).await.is_ok());
}

#[tokio::test]
async fn an_unfinished_handshake_loses_its_connection_slot() {
    let (_dir, own) = certificate();
    let (server, address) = serve(&settings(&own)).await;
    let mut client = Client::connect(address).await;
    client.send(b"\x16\x03\x01").await;
    until("the client is accepted", || server.clients() == 1).await;
    tokio::time::sleep(Duration::from_millis(20)).await;
    assert_eq!(server.clients(), 1);
    let closed = tokio::time::timeout(HANDSHAKE_MAX + TIMEOUT, client.0.read(&mut [0])).await;
    assert_eq!(closed.unwrap().unwrap(), 0);
    until("the connection slot is free", || server.clients() == 0).await;
}

#[tokio::test]
async fn written_bytes_arrive_without_a_flush_through_a_full_socket() {
    let (_dir, own) = certificate();
    let (near, far) = tokio::io::duplex(64);
    let acceptor = TlsAcceptor::from(ClientTls::load(&settings(&own)).unwrap().server());
    let connect = connector(&own, None, &TLS13).connect("localhost".try_into().unwrap(), far);
    let (server, client) = tokio::join!(acceptor.accept(near), connect);
    let (mut server, mut client) = (Encrypted::new(server.unwrap()), client.unwrap());
    for length in [1, 2, 63, 1000, 1, 200_000] {
        let sent: Vec<u8> = (0..length).map(|index| (index % 251) as u8).collect();
        let mut received = vec![0; length];
        let both =
            async { tokio::join!(server.write_all(&sent), client.read_exact(&mut received)) };
        let (written, read) = tokio::time::timeout(TIMEOUT, both).await.expect("nothing is stuck");
        assert!(written.is_ok() && read.is_ok() && received == sent, "{length}");
    }
}

#[tokio::test]
async fn a_broken_connection_shows_a_missed_reply_only_if_the_client_had_closed_before_it() {
    let (_dir, own) = certificate();
    let acceptor = TlsAcceptor::from(ClientTls::load(&settings(&own)).unwrap().server());
    for is_reply_late in [false, true] {
        let (near, far) = tokio::io::duplex(1 << 16);
        let connect = connector(&own, None, &TLS13).connect("localhost".try_into().unwrap(), far);
        let (server, client) = tokio::join!(acceptor.accept(near), connect);
        let (mut server, mut client) = (Encrypted::new(server.unwrap()), client.unwrap());
        server.write_all(b"+").await.unwrap();
        client.shutdown().await.unwrap();
        assert_eq!(server.read(&mut [0]).await.unwrap(), 0);
        if is_reply_late {
            server.write_all(b"+").await.unwrap();
        }
        drop(client);
        assert_eq!(server.write(&[]).await.is_err(), is_reply_late);
    }
}

#[test]
fn a_key_of_another_certificate_is_refused_by_name() {
    let ((_a, own), (_b, other)) = (certificate(), certificate());
    let error = ClientTls::load(&ClientTlsFiles { key: other.key, ..settings(&own) }).unwrap_err();
    assert!(error.to_string().contains("does not go with the key"), "{error}");
}
