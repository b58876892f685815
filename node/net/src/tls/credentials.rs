//! The certificate, key and authorities that a process uses at the moment.
//!
//! rustls asks [`Current`] for them in every handshake. So listeners, dialers and QUIC endpoints
//! keep their configurations when the files are reloaded.

use super::reload::Reloadable;
use super::{LinkedToAuthority, Tls, TlsError, TlsFiles};
use super::{authorities, chain, expiry, explain, now, private_key, unusable};
use flotilla_topology::ids::Identity;
use parking_lot::RwLock;
use rustls::client::ResolvesClientCert;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{DigitallySignedStruct, DistinguishedName, Error, PeerMisbehaved, SignatureScheme};
use std::sync::Arc;

/// A certificate, key and authorities that fit together.
#[derive(Debug)]
pub(super) struct Credentials {
    pub identity: Identity,
    key: Arc<CertifiedKey>,
    servers: LinkedToAuthority,
    clients: Arc<dyn ClientCertVerifier>,
}

impl Credentials {
    /// From the PEM of the CA, the certificate and the key, each with its name for errors.
    pub fn from_pem([ca, cert, key]: [(&[u8], &str); 3]) -> Result<Credentials, TlsError> {
        let (roots, chain) = (authorities(ca.0, ca.1)?, chain(cert.0, cert.1)?);
        let key = private_key(key.0, key.1)?;
        let identity = Tls::peer_identity(&chain)?;
        let provider = Arc::new(super::crypto_provider());
        // No peer would trust a certificate that this process's own authorities reject.
        let servers = LinkedToAuthority { roots: roots.clone(), provider: provider.clone() };
        servers
            .check(&chain[0], &chain[1..], now())
            .map_err(|error| unusable(explain::own_certificate(&error)))?;
        let key = Arc::new(CertifiedKey::from_der(chain, key, &provider).map_err(unusable)?);
        let clients = WebPkiClientVerifier::builder_with_provider(roots, provider).build();
        Ok(Credentials { identity, key, servers, clients: clients.map_err(unusable)? })
    }

    /// From the contents of the files, in the order of [`TlsFiles::paths`].
    pub fn from_files(files: &TlsFiles, pems: &[Vec<u8>]) -> Result<Credentials, TlsError> {
        let names = files.paths().map(|path| path.display().to_string());
        Credentials::from_pem([0, 1, 2].map(|at| (pems[at].as_slice(), names[at].as_str())))
    }

    /// Makes the metrics show these credentials.
    pub fn publish(&self, files: &TlsFiles) {
        expiry::note(&files.cert, &self.key.cert, self.servers.roots.len());
    }
}

/// The credentials in use.
#[derive(Debug)]
pub(super) struct Current {
    credentials: RwLock<Arc<Credentials>>,
    /// Where they are reloaded from.
    files: Option<TlsFiles>,
    pub provider: Arc<CryptoProvider>,
}

impl Current {
    pub fn new(credentials: Credentials, files: Option<TlsFiles>) -> Arc<Current> {
        let provider = credentials.servers.provider.clone();
        Arc::new(Current { credentials: RwLock::new(Arc::new(credentials)), files, provider })
    }

    pub fn get(&self) -> Arc<Credentials> {
        self.credentials.read().clone()
    }

    fn verify_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, cert, signed, algorithms)
    }
}

impl Reloadable for Current {
    fn adopt(&self, pems: &[Vec<u8>]) -> Result<(), TlsError> {
        let Some(files) = &self.files else { return Ok(()) };
        let (old, new) = (self.get(), Credentials::from_files(files, pems)?);
        if new.identity != old.identity {
            let (found, own) = (&new.identity, &old.identity);
            return Err(unusable(format!("it is for {found}, but this process is {own}")));
        }
        new.publish(files);
        *self.credentials.write() = Arc::new(new);
        Ok(())
    }
}

impl ResolvesServerCert for Current {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.get().key.clone())
    }
}

impl ResolvesClientCert for Current {
    fn resolve(&self, _hints: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.get().key.clone())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Internal ports speak TLS 1.3 only.
fn refuse_tls12() -> Result<HandshakeSignatureValid, Error> {
    Err(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme.into())
}

impl ServerCertVerifier for Current {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.get().servers.check(end_entity, intermediates, now)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        refuse_tls12()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_signature(message, cert, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for Current {
    /// A peer has only one certificate, so it needs no hint to choose.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.get().clients.verify_client_cert(end_entity, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        refuse_tls12()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_signature(message, cert, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
