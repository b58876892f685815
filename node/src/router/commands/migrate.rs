//! MIGRATE: sends keys to another server with RESTORE, and deletes them here.
//!
//! Keys go one by one, so the command holds one value at a time and blocks no group. A key is
//! deleted only after the target has accepted it, and only if it is unchanged since it was read.

use crate::router::Router;
use crate::router::commands::transfer::{ATTEMPTS_MAX, KeyAt};
use crate::server::SessionView;
use bytes::Bytes;
use flotilla_base::integer::parse_integer;
use flotilla_client::resp::{Pipeline, ReplyLimits, read_reply_async};
use flotilla_protocol::command::Id;
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::ClusterMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufRead, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Applies if the command's timeout is not positive, as in Redis.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(1);
/// The longest timeout: a client that has left must not hold a connection to the target for ever.
const TIMEOUT_MAX: Duration = Duration::from_secs(600);
/// The longest reply of the target. It sends only status and error lines.
const LINE_BYTES_MAX: usize = 4096;
/// The timeout applies to each write of this size, so that a large value may take longer.
const CHUNK_BYTES: usize = 64 << 10;

/// The arguments of MIGRATE.
#[derive(Debug, PartialEq, Eq)]
struct Migration<'a> {
    host: &'a Bytes,
    port: &'a Bytes,
    database: &'a Bytes,
    timeout: Duration,
    copy: bool,
    replace: bool,
    /// The arguments of AUTH: none, a password, or a user and a password.
    auth: &'a [Bytes],
    keys: &'a [Bytes],
}

impl<'a> Migration<'a> {
    fn parse(args: &'a [Bytes]) -> Result<Migration<'a>, Reply> {
        let (mut copy, mut replace) = (false, false);
        let (mut auth, mut keys, mut options) = (&args[..0], &args[3..4], &args[6..]);
        while let [word, rest @ ..] = options {
            let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
            options = rest;
            if is("COPY") {
                copy = true;
            } else if is("REPLACE") {
                replace = true;
            } else if is("AUTH") && !rest.is_empty() {
                (auth, options) = rest.split_at(1);
            } else if is("AUTH2") && rest.len() >= 2 {
                (auth, options) = rest.split_at(2);
            } else if is("KEYS") && args[3].is_empty() {
                (keys, options) = (rest, &[]);
            } else if is("KEYS") {
                return Err(Reply::error(
                    "ERR When using MIGRATE KEYS option, the key argument must be set to the empty \
                     string",
                ));
            } else {
                return Err(Reply::error("ERR syntax error"));
            }
        }
        let (Some(_), Some(ms)) = (parse_integer(&args[4]), parse_integer(&args[5])) else {
            return Err(Reply::error("ERR value is not an integer or out of range"));
        };
        let timeout = match ms {
            ..=0 => TIMEOUT_DEFAULT,
            ms => Duration::from_millis(ms.unsigned_abs()).min(TIMEOUT_MAX),
        };
        let (host, port, database) = (&args[1], &args[2], &args[4]);
        Ok(Migration { host, port, database, timeout, copy, replace, auth, keys })
    }
}

/// A connection to the target server.
struct Target {
    stream: BufReader<TcpStream>,
    timeout: Duration,
}

impl Target {
    /// Connects and selects the database. No key is sent before that has succeeded, or it would
    /// land in database 0.
    async fn open(migration: &Migration<'_>) -> Result<Target, Reply> {
        let failed = || Reply::error("IOERR error or timeout connecting to the client");
        let host = std::str::from_utf8(migration.host).map_err(|_| failed())?;
        let port = parse_integer(migration.port).and_then(|port| u16::try_from(port).ok());
        let connect = TcpStream::connect((host, port.ok_or_else(failed)?));
        let stream = timeout(migration.timeout, connect).await.ok().and_then(Result::ok);
        let stream = stream.ok_or_else(failed)?;
        stream.set_nodelay(true).map_err(|_| failed())?;
        let mut target = Target { stream: BufReader::new(stream), timeout: migration.timeout };
        if let [user @ .., password] = migration.auth {
            let user = user.first().map(|user| &user[..]);
            target.call(Pipeline::login(user, password)).await??;
        }
        target.call(Pipeline::of(&[b"SELECT", migration.database])).await??;
        Ok(target)
    }

    /// Sends a command. The outer error ends the connection; the inner one is the target's refusal.
    async fn call(&mut self, request: Pipeline) -> Result<Result<(), Reply>, Reply> {
        for chunk in request.bytes().chunks(CHUNK_BYTES) {
            if !matches!(timeout(self.timeout, self.stream.write_all(chunk)).await, Ok(Ok(()))) {
                return Err(Reply::error("IOERR error or timeout writing to target instance"));
            }
        }
        let status = timeout(self.timeout, read_status(&mut self.stream)).await.ok().flatten();
        status.ok_or_else(|| Reply::error("IOERR error or timeout reading to target instance"))
    }
}

/// Reads whether the target reports success; `None` if it sends no status or error line.
async fn read_status(input: &mut (impl AsyncBufRead + Unpin)) -> Option<Result<(), Reply>> {
    match read_reply_async(input, ReplyLimits::scalar(LINE_BYTES_MAX, 0)).await.ok()? {
        Reply::Simple(_) => Some(Ok(())),
        Reply::Error(error) if !error.contains(&b'\r') => Some(Err(Reply::error(
            [b"ERR Target instance replied with error: ", &error[..]].concat(),
        ))),
        _ => None,
    }
}

impl Router {
    /// Executes MIGRATE. A failed key does not stop the others; the first error is the reply.
    pub(super) async fn migrate(
        self: &Arc<Self>,
        session: SessionView,
        map: &ClusterMap,
        args: &[Bytes],
    ) -> Result<Reply, Reply> {
        let migration = Migration::parse(args)?;
        let (mut target, mut failure) = (None, None);
        for key in migration.keys {
            let source = KeyAt { router: self, session, map, key, step: None };
            failure = failure.or(migrate_key(&migration, source, &mut target).await?.err());
        }
        let done = if target.is_some() { Reply::Ok } else { Reply::status("NOKEY") };
        failure.map_or(Ok(done), Err)
    }
}

/// Migrates one key, if it exists. The outer error ends the command.
async fn migrate_key(
    migration: &Migration<'_>,
    source: KeyAt<'_>,
    target: &mut Option<Target>,
) -> Result<Result<(), Reply>, Reply> {
    // Without REPLACE, a second attempt could not tell our first copy from another client's key.
    for _ in 0..if migration.replace { ATTEMPTS_MAX } else { 1 } {
        let watches = if migration.copy { Vec::new() } else { source.watch().await? };
        let Some(dumped) = source.dump_confirmed(Id::Pttl).await? else { return Ok(Ok(())) };
        let target = match target {
            Some(target) => target,
            None => target.insert(Target::open(migration).await?),
        };
        let mut args = vec![source.key.clone(), dumped.expiry.to_string().into(), dumped.payload];
        args.extend(migration.replace.then_some(Bytes::from("REPLACE")));
        let mut restore = Pipeline::default();
        restore.push_with(&[b"RESTORE"], &args);
        // Only the encoded copy of the value stays in memory while it is sent.
        drop(args);
        let restored = target.call(restore).await?;
        if restored.is_err() || migration.copy || source.delete(watches).await? {
            return Ok(restored);
        }
    }
    Ok(Err(Reply::error(
        "ERR a key was written while it was being migrated: it stays here, and the target has its \
         earlier value; repeat the command with REPLACE",
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_group::testing::words;
    use proptest::prelude::*;

    fn status_of(mut line: &[u8]) -> Option<Result<(), Reply>> {
        futures::executor::block_on(read_status(&mut line))
    }

    #[test]
    fn options_are_read_up_to_the_keys() {
        let args = words("MIGRATE h 1  2 0 auth keys COPY AUTH2 u p KEYS a REPLACE");
        let migration = Migration::parse(&args).unwrap();
        assert_eq!((migration.auth, migration.keys), (&words("u p")[..], &words("a REPLACE")[..]));
        assert_eq!((migration.copy, migration.replace), (true, false));
        assert_eq!(migration.timeout, TIMEOUT_DEFAULT);
    }

    #[test]
    fn only_a_whole_status_line_is_success() {
        assert_eq!(status_of(b"+OK\r\n"), Some(Ok(())));
        let refused = Reply::error("ERR Target instance replied with error: BUSYKEY no");
        assert_eq!(status_of(b"-BUSYKEY no\r\n"), Some(Err(refused)));
        for line in ["", "+OK", "\r\n", "HTTP/1.1 400 Bad Request\r\n", "-a\rb\r\n"] {
            assert_eq!(status_of(line.as_bytes()), None, "{line:?}");
        }
    }

    proptest! {
        #[test]
        fn any_options_are_read_or_refused(line in "( (COPY|REPLACE|AUTH|AUTH2|KEYS|x|)){0,8}") {
            let args = words(&format!("MIGRATE h 1  0 5{line}"));
            if let Ok(migration) = Migration::parse(&args) {
                prop_assert!(migration.auth.len() <= 2);
                prop_assert!(line.contains("KEYS") || migration.keys == &args[3..4]);
            }
        }
    }
}
