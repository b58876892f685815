//! A minimal HTTP client for the health and status endpoints of Flotilla processes. It sends one
//! HTTP/1.0 request per connection, and follows no redirects.

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1;
use hyper::header::{ACCEPT, CONTENT_LENGTH, CONTENT_TYPE, HOST};
use hyper::http::request;
use hyper::{Request, Version};
use hyper_util::rt::TokioIo;
use std::error::Error;
use std::io;
use std::time::Duration;
use tokio::net::TcpStream;

/// A response with a larger body is an error. hyper limits the headers.
const BODY_BYTES_MAX: usize = 16 << 20;

/// An HTTP response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    /// Status code.
    pub status: u16,
    /// Body, without the headers.
    pub body: Vec<u8>,
}

impl Answer {
    /// Whether the status is 2xx.
    pub fn is_ok(&self) -> bool {
        (200..300).contains(&self.status)
    }
}

/// Gets `http://<address><path>`. The address is `host:port`. The timeout covers the whole call.
pub async fn get(address: &str, path: &str, timeout: Duration) -> io::Result<Answer> {
    send(address, Request::get(path).header(ACCEPT, "*/*"), Bytes::new(), timeout).await
}

/// Posts a JSON body to `http://<address><path>`.
pub async fn post(address: &str, path: &str, json: &[u8], timeout: Duration) -> io::Result<Answer> {
    let request = Request::post(path)
        .header(CONTENT_TYPE, "application/json")
        .header(CONTENT_LENGTH, json.len());
    send(address, request, Bytes::copy_from_slice(json), timeout).await
}

async fn send(
    address: &str,
    request: request::Builder,
    body: Bytes,
    timeout: Duration,
) -> io::Result<Answer> {
    let request = request.version(Version::HTTP_10).header(HOST, address).body(Full::new(body));
    let request = request.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
    // Boxed, because hyper's state would enlarge the future of every caller.
    tokio::time::timeout(timeout, Box::pin(exchange(address, request))).await?
}

async fn exchange(address: &str, request: Request<Full<Bytes>>) -> io::Result<Answer> {
    let stream = TokioIo::new(TcpStream::connect(address).await?);
    let (mut sender, connection) = http1::handshake(stream).await.map_err(io_error)?;
    let answer = async {
        let mut response = sender.send_request(request).await.map_err(io_error)?;
        let mut body = Vec::new();
        while let Some(frame) = response.body_mut().frame().await {
            let data = frame.map_err(io_error)?.into_data().unwrap_or_default();
            if body.len() + data.len() > BODY_BYTES_MAX {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "the response is too large",
                ));
            }
            body.extend_from_slice(&data);
        }
        Ok(Answer { status: response.status().as_u16(), body })
    };
    // The connection has no task of its own, so a timeout closes it. Its errors reach `answer`.
    let drive = async {
        let _ = connection.await;
        std::future::pending().await
    };
    tokio::select! {
        biased;
        answer = answer => answer,
        never = drive => never,
    }
}

fn io_error(error: hyper::Error) -> io::Error {
    match error.source().and_then(|cause| cause.downcast_ref::<io::Error>()) {
        Some(cause) => io::Error::new(cause.kind(), cause.to_string()),
        None => io::Error::new(io::ErrorKind::InvalidData, "not an HTTP response"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    async fn listen() -> (String, TcpListener) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        (listener.local_addr().unwrap().to_string(), listener)
    }

    /// Posts to a server that sends `response` and closes the connection.
    async fn answered_with(response: &[u8]) -> io::Result<Answer> {
        let (address, listener) = listen().await;
        let server = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n{}") {
                request.push(stream.read_u8().await.unwrap());
            }
            assert!(request.starts_with(b"POST /a?b HTTP/1.0\r\n"));
            let _ = stream.write_all(response).await;
        };
        tokio::join!(post(&address, "/a?b", b"{}", Duration::from_secs(30)), server).0
    }

    #[tokio::test]
    async fn a_response_has_a_status_and_a_body_and_garbage_is_an_error() {
        let response = b"HTTP/1.0 503 Service Unavailable\r\nA: b\r\n\r\nno leader";
        let answer = answered_with(response).await.unwrap();
        assert_eq!((answer.status, &*answer.body, answer.is_ok()), (503, &b"no leader"[..], false));
        for garbage in [&b""[..], b"\r\n\r\n", b"HTTP/1.1 200", b"FTP/1.1 200 OK\r\n\r\n"] {
            assert_eq!(
                answered_with(garbage).await.unwrap_err().kind(),
                io::ErrorKind::InvalidData
            );
        }
    }

    #[tokio::test]
    async fn a_truncated_or_oversized_body_is_an_error() {
        assert!(answered_with(b"HTTP/1.0 200 OK\r\nContent-Length: 3\r\n\r\nab").await.is_err());
        let mut response = b"HTTP/1.0 200 OK\r\n\r\n".to_vec();
        response.resize(response.len() + BODY_BYTES_MAX, b'x');
        assert_eq!(answered_with(&response).await.unwrap().body.len(), BODY_BYTES_MAX);
        response.push(b'x');
        assert!(answered_with(&response).await.is_err());
    }

    #[tokio::test]
    async fn a_silent_server_times_out() {
        let (address, _listener) = listen().await;
        let error = get(&address, "/", Duration::from_millis(20)).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }
}
