//! Sends requests to a standalone node as Redis commands, so that its password, users and TLS
//! settings apply.

use crate::error::{Error, Result};
use bytes::Bytes;
use flotilla_group::messages::backup::Call;
use flotilla_net::transport::PAYLOAD_BYTES_MAX;
use parking_lot::Mutex;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncRead, AsyncReadExt};
use tokio::io::{AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// A request is cut into arguments of this size, below any limit on values.
const ARGUMENT_BYTES: usize = 64 << 10;
/// The longest first line of a reply.
const LINE_BYTES_MAX: u64 = 4096;

/// How to reach a standalone node and log in.
#[derive(Clone)]
pub struct Login {
    /// Its plain Redis port, as `host:port`.
    pub address: String,
    /// The user and its password, if the node requires a login.
    pub user: Option<(String, String)>,
    /// The files for TLS, if the node requires that.
    pub tls: Option<NodeTls>,
    /// Whether the connection is for a restore. A user may have the right to only one of the two.
    pub restores: bool,
}

/// The files for TLS towards a standalone node.
#[derive(Debug, Clone)]
pub struct NodeTls {
    /// The authorities of the node's certificate.
    pub ca: PathBuf,
    /// A client certificate and its key.
    pub client: Option<(PathBuf, PathBuf)>,
}

trait Socket: AsyncRead + AsyncWrite + Unpin + Send {}
impl<S: AsyncRead + AsyncWrite + Unpin + Send> Socket for S {}
type Connection = BufReader<Box<dyn Socket>>;

pub(super) struct Standalone {
    login: Login,
    tls: Option<TlsConnector>,
    /// At most as many as there were requests at the same time.
    idle: Mutex<Vec<Connection>>,
}

fn unusable(file: &Path, error: impl std::fmt::Display) -> Error {
    Error::Usage(format!("cannot use {}: {error}", file.display()))
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let all = CertificateDer::pem_file_iter(file).map_err(|error| unusable(file, error))?;
    all.map(|one| one.map_err(|error| unusable(file, error))).collect()
}

fn connector(NodeTls { ca, client }: &NodeTls) -> Result<TlsConnector> {
    let mut roots = RootCertStore::empty();
    if roots.add_parsable_certificates(certificates(ca)?).0 == 0 {
        return Err(unusable(ca, "it holds no certificate"));
    }
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| unusable(ca, error))?.with_root_certificates(roots);
    let config = match client {
        None => builder.with_no_client_auth(),
        Some((cert, key)) => {
            let secret = PrivateKeyDer::from_pem_file(key).map_err(|error| unusable(key, error))?;
            let config = builder.with_client_auth_cert(certificates(cert)?, secret);
            config.map_err(|error| unusable(cert, error))?
        }
    };
    Ok(TlsConnector::from(Arc::new(config)))
}

impl Standalone {
    pub(super) fn new(login: Login) -> Result<Standalone> {
        let tls = login.tls.as_ref().map(connector).transpose()?;
        Ok(Standalone { login, tls, idle: Mutex::default() })
    }

    /// Sends a request, and returns the encoded answer.
    pub(super) async fn call(&self, call: &Call) -> Result<Bytes> {
        let address = &self.login.address;
        let replied = tokio::time::timeout(super::CALL_TIMEOUT, self.exchange(call)).await;
        match replied.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(line))
                if ["LOADING", "TRYAGAIN", "OOM"].iter().any(|it| line.starts_with(it)) =>
            {
                Err(Error::Unreachable(format!("{address}: {line}")))
            }
            Ok(Err(line)) => Err(Error::Refused(format!("{address} refuses: {line}"))),
            Err(error) => Err(Error::Unreachable(format!("{address}: {error}"))),
        }
    }

    async fn exchange(&self, call: &Call) -> io::Result<Replied> {
        let idle = self.idle.lock().pop();
        let mut connection = match idle {
            Some(connection) => connection,
            None => {
                let mut connection = self.connect().await?;
                if let Some((user, password)) = &self.login.user {
                    let words = [&b"AUTH"[..], user.as_bytes(), password.as_bytes()];
                    if let Err(line) = command(&mut connection, &words).await? {
                        return Ok(Err(line));
                    }
                }
                connection
            }
        };
        let payload = call.encode();
        let name = if self.login.restores { "RESTORE" } else { "BACKUP" };
        let mut words = vec![&b"FLOTILLA"[..], name.as_bytes()];
        words.extend(payload.chunks(ARGUMENT_BYTES));
        let replied = command(&mut connection, &words).await?;
        self.idle.lock().push(connection);
        Ok(replied)
    }

    async fn connect(&self) -> io::Result<Connection> {
        let address = &self.login.address;
        let socket = TcpStream::connect(address.as_str()).await?;
        socket.set_nodelay(true)?;
        let Some(tls) = &self.tls else { return Ok(BufReader::new(Box::new(socket))) };
        let host = address.rsplit_once(':').map_or(address.as_str(), |(host, _)| host);
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
        let socket = tls.connect(name.map_err(io::Error::other)?, socket).await?;
        Ok(BufReader::new(Box::new(socket)))
    }
}

/// A string reply, or the text of an error reply.
type Replied = std::result::Result<Bytes, String>;

async fn command(connection: &mut Connection, words: &[&[u8]]) -> io::Result<Replied> {
    let mut request = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        request.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        request.extend_from_slice(word);
        request.extend_from_slice(b"\r\n");
    }
    connection.write_all(&request).await?;
    connection.flush().await?;
    read_reply(connection).await
}

pub(crate) async fn read_reply(input: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Replied> {
    let invalid = || io::Error::other("this is no reply of a node's Redis port");
    let mut line = Vec::new();
    if (&mut *input).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let line = line.strip_suffix(b"\r\n").and_then(<[u8]>::split_first).ok_or_else(invalid)?;
    match line {
        (b'+', text) => Ok(Ok(Bytes::copy_from_slice(text))),
        (b'-', text) => Ok(Err(String::from_utf8_lossy(text).replace(char::is_control, " "))),
        (b'$', digits) => {
            let length = std::str::from_utf8(digits).ok().and_then(|it| it.parse::<usize>().ok());
            let length =
                length.filter(|length| *length <= PAYLOAD_BYTES_MAX).ok_or_else(invalid)?;
            let mut body = Vec::new();
            (&mut *input).take(length as u64 + 2).read_to_end(&mut body).await?;
            if body.get(length..) != Some(&b"\r\n"[..]) {
                return Err(invalid());
            }
            Ok(Ok(Bytes::from(body).slice(..length)))
        }
        _ => Err(invalid()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn read(mut bytes: &[u8]) -> Option<Replied> {
        futures::executor::block_on(read_reply(&mut bytes)).ok()
    }

    proptest! {
        #![proptest_config(crate::testing::seeded())]

        #[test]
        fn only_a_whole_reply_is_read(body: Vec<u8>) {
            let reply = [format!("${}\r\n", body.len()).as_bytes(), &body, b"\r\n"].concat();
            prop_assert_eq!(read(&reply), Some(Ok(Bytes::from(body.clone()))));
            prop_assert_eq!(read(&reply[..reply.len() - 1]), None);
            prop_assert_eq!(read(b"-NOAUTH no\r\n"), Some(Err("NOAUTH no".to_owned())));
            let _ = read(&body);
        }
    }
}
