//! Sends requests to a standalone node as Redis commands, so that its password, users and TLS
//! settings apply.

use crate::error::{Error, Result};
use bytes::Bytes;
use flotilla_client::resp::{Pipeline, ReplyLimits, read_reply_async};
use flotilla_client::tls;
use flotilla_group::messages::backup::Call;
use flotilla_net::transport::PAYLOAD_BYTES_MAX;
use flotilla_protocol::resp::Reply;
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use std::io;
use std::path::PathBuf;
use tokio::io::{AsyncBufRead, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// A request is cut into arguments of this size, below any limit on values.
const ARGUMENT_BYTES: usize = 64 << 10;
/// The longest first line of a reply.
const LINE_BYTES_MAX: usize = 4096;
const REPLY_LIMITS: ReplyLimits =
    ReplyLimits { depth: 1, ..ReplyLimits::scalar(LINE_BYTES_MAX, PAYLOAD_BYTES_MAX) };

/// How to reach a standalone node and log in.
#[derive(Clone)]
pub struct Login {
    /// Its plain Redis port, as `host:port`.
    pub address: String,
    /// The user and its password, if the node requires a login.
    pub user: Option<(String, Vec<u8>)>,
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

fn connector(NodeTls { ca, client }: &NodeTls) -> Result<TlsConnector> {
    let config = tls::authorities(ca).and_then(|roots| tls::config(roots, client.as_ref()));
    config.map(TlsConnector::from).map_err(Error::Usage)
}

impl Standalone {
    pub(super) fn new(login: Login) -> Result<Standalone> {
        let tls = login.tls.as_ref().map(connector).transpose()?;
        Ok(Standalone { login, tls, idle: Mutex::default() })
    }

    /// Sends a request, and returns the encoded answer.
    pub(super) async fn call(&self, call: &Call) -> Result<Bytes> {
        let payload = call.encode();
        let name = if self.login.restores { "RESTORE" } else { "BACKUP" };
        let mut words = vec![&b"FLOTILLA"[..], name.as_bytes()];
        words.extend(payload.chunks(ARGUMENT_BYTES));
        let Reply::Bulk(answer) = self.send(&words).await? else { return Err(super::unexpected()) };
        Ok(answer)
    }

    /// Sends a Redis command.
    pub(super) async fn send(&self, words: &[impl AsRef<[u8]>]) -> Result<Reply> {
        let request = Pipeline::of(&Vec::from_iter(words.iter().map(AsRef::as_ref)));
        let address = &self.login.address;
        let replied = tokio::time::timeout(super::CALL_TIMEOUT, self.exchange(&request)).await;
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

    async fn exchange(&self, request: &Pipeline) -> io::Result<Replied> {
        let idle = self.idle.lock().pop();
        let mut connection = match idle {
            Some(connection) => connection,
            None => {
                let mut connection = self.connect().await?;
                if let Some((user, password)) = &self.login.user {
                    let login = Pipeline::login(Some(user.as_bytes()), password);
                    if let Err(line) = command(&mut connection, &login).await? {
                        return Ok(Err(line));
                    }
                }
                connection
            }
        };
        let replied = command(&mut connection, request).await?;
        self.idle.lock().push(connection);
        Ok(replied)
    }

    async fn connect(&self) -> io::Result<Connection> {
        let address = &self.login.address;
        let socket = TcpStream::connect(address.as_str()).await?;
        socket.set_nodelay(true)?;
        let Some(tls) = &self.tls else { return Ok(BufReader::new(Box::new(socket))) };
        // The files may have been renewed since the start, or be half written.
        let renewed = self.login.tls.as_ref().and_then(|files| connector(files).ok());
        let tls = renewed.as_ref().unwrap_or(tls);
        let host = address.rsplit_once(':').map_or(address.as_str(), |(host, _)| host);
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
        let socket = tls.connect(name.map_err(io::Error::other)?, socket).await?;
        Ok(BufReader::new(Box::new(socket)))
    }
}

/// A reply, or the text of an error reply.
type Replied = std::result::Result<Reply, String>;

async fn command(connection: &mut Connection, request: &Pipeline) -> io::Result<Replied> {
    connection.write_all(request.bytes()).await?;
    connection.flush().await?;
    read_reply(connection).await
}

async fn read_reply(input: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Replied> {
    match read_reply_async(input, REPLY_LIMITS).await {
        Ok(reply @ (Reply::Simple(_) | Reply::Bulk(_) | Reply::Array(_))) => Ok(Ok(reply)),
        Ok(Reply::Error(line)) => {
            Ok(Err(String::from_utf8_lossy(&line).replace(char::is_control, " ")))
        }
        Err(error) if error.kind() != io::ErrorKind::InvalidData => Err(error),
        _ => Err(io::Error::other("this is no reply of a node's Redis port")),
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
            prop_assert_eq!(read(&reply), Some(Ok(Reply::Bulk(body.clone().into()))));
            prop_assert_eq!(read(&reply[..reply.len() - 1]), None);
            prop_assert_eq!(read(b"-NOAUTH no\r\n"), Some(Err("NOAUTH no".to_owned())));
            let _ = read(&body);
        }
    }
}
