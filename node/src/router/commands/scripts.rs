//! The part of scripting that the client's node does: SCRIPT, finding the body for EVALSHA, and
//! repeating a change of functions in every group.
//!
//! A connection pool may load a script through one node and call it through another, so a node
//! asks the others before it answers `NOSCRIPT`.
//!
//! On a busy machine a script runs for longer than its limit of CPU time. A write through another
//! node therefore waits while the leader confirms that it leads, for up to 60 times the limit.

use super::homes::check_definitions;
use crate::router::Router;
use crate::server::{BatchLimits, ClientPort, SessionView, unknown_outcome};
use bytes::Bytes;
use flotilla_base::codec::Decoder;
use flotilla_definitions::messages::Kind;
use flotilla_eval::admission::{require, require_scripts};
use flotilla_group::messages::script::{
    CacheRequest, Caller, DIGESTS_MAX, is_function_call, key_count, long_body, missing_body, seal,
};
use flotilla_net::transport::{Class, kinds};
use flotilla_protocol::command::{Command, Flags, Id, subcommand};
use flotilla_protocol::resp::Reply;
use flotilla_script::{CallKind, Digest, check_script, is_read_only_script};
use flotilla_topology::api::ClusterMap;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{GroupId, Role};
use futures::future::join_all;
use futures::stream::{FuturesUnordered, Stream, StreamExt};
use std::collections::HashMap;
use std::slice::from_ref;
use std::sync::Arc;
use std::time::Duration;

/// How long another node's cache is waited for. A client can recover from `NOSCRIPT`.
const CACHE_DEADLINE: Duration = Duration::from_millis(500);
/// A longer script is compiled on a thread of its own.
const QUICK_BODY_BYTES: usize = 16 << 10;
/// A forwarded command has at most 2^20 arguments, and [`seal`] adds one.
const CALL_ARGS_MAX: usize = (1 << 20) - 1;
/// How often the functions are copied to the other groups while other clients keep changing them.
const COPIES_MAX: usize = 8;

const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

impl Router {
    /// See [`Backend::prepare_script`](crate::server::Backend::prepare_script).
    pub(in crate::router) async fn prepare(
        self: Arc<Self>,
        session: SessionView,
        command: Command,
        rights: Bytes,
    ) -> Result<Command, Reply> {
        require_scripts(&self.routes.common_policy())?;
        let (id, args) = (command.spec.id, &command.args);
        if id == Id::Script {
            self.check_level(session, &command)?;
        }
        if matches!(id, Id::Script | Id::Function) && args[1].eq_ignore_ascii_case(b"kill") {
            let kind = if id == Id::Script { CallKind::Script } else { CallKind::Function };
            // A restricted user must not stop the scripts of another tenant.
            let namespace = (!rights.is_empty()).then_some(session.namespace);
            return Err(Box::pin(self.kill_calls(kind, namespace)).await);
        }
        if id == Id::Script {
            let (Ok(reply) | Err(reply)) = Box::pin(self.script(args)).await;
            return Err(reply);
        }
        if id == Id::Function {
            return Ok(command);
        }
        let is_by_digest = matches!(id, Id::EvalSha | Id::EvalShaRo);
        let digest = match is_by_digest {
            true => Some(Digest::parse(&args[1]).ok_or_else(|| Reply::error(NO_SCRIPT))?),
            false => (!is_function_call(id)).then(|| Digest::of(&args[1])),
        };
        key_count(id, args)?;
        if args.len() > CALL_ARGS_MAX {
            let line = format!("ERR a script can be called with at most {CALL_ARGS_MAX} arguments");
            return Err(Reply::error(line));
        }
        let script = match digest.map(|digest| (digest, self.routes.scripts.get(&digest))) {
            None => None,
            Some((digest, Some(body))) => Some((digest, body)),
            Some((digest, None)) => {
                self.check_level(session, &command)?;
                let body = match is_by_digest {
                    true => Box::pin(self.fetch(digest)).await?,
                    false => Box::pin(self.load(digest, args[1].clone())).await?,
                };
                Some((digest, body))
            }
        };
        let caller = Caller { rights, is_cluster_client: session.door == ClientPort::Cluster };
        Ok(seal(command, script, caller))
    }

    /// Whether a command calls a script or a function with the flag `no-writes`. `None` if there
    /// is no such script or function.
    pub(in crate::router) async fn has_no_writes_flag(
        self: Arc<Self>,
        session: SessionView,
        command: Command,
    ) -> Option<bool> {
        let target = command.args.get(1)?;
        match command.spec.id {
            Id::Eval => Some(is_read_only_script(target)),
            Id::EvalSha => {
                let digest = Digest::parse(target)?;
                let body = match self.routes.scripts.get(&digest) {
                    Some(body) => body,
                    None => self.fetch(digest).await.ok()?,
                };
                Some(is_read_only_script(&body))
            }
            Id::Fcall => {
                let list = Command::parse(vec!["FUNCTION".into(), "LIST".into()]).ok()?;
                let limits = BatchLimits::new(&[], usize::MAX, None, self.deadline());
                loop {
                    let map = self.routes.map()?;
                    let libraries = self.function(session, &map, &list, &limits).await;
                    if self.routes.map_to_replan(&map, &libraries).is_none() {
                        break is_read_only_function(&libraries, target);
                    }
                }
            }
            _ => None,
        }
    }

    /// Caches the scripts that another cluster has sent, and fills in those that it has left out.
    /// False if no node has one of them.
    pub(in crate::router) async fn restore_bodies(&self, commands: Vec<&mut Command>) -> bool {
        // The cache may evict a body before its second call.
        let (cache, mut sent) = (&self.routes.scripts, HashMap::new());
        for command in commands {
            if let Some(digest) = long_body(command) {
                if cache.get(&digest).is_none() {
                    cache.insert(Digest::of(&command.args[1]), &command.args[1]);
                }
                sent.insert(digest, command.args[1].clone());
            } else if let Some(digest) = missing_body(command) {
                let body = match sent.get(&digest).cloned().or_else(|| cache.get(&digest)) {
                    Some(body) => Ok(body),
                    None => Box::pin(self.fetch(digest)).await,
                };
                let Ok(body) = body else { return false };
                command.args[1] = body;
            }
        }
        true
    }

    fn check_level(&self, session: SessionView, command: &Command) -> Result<(), Reply> {
        let Some(map) = self.routes.map() else { return Ok(()) };
        require(&map.policy(session.namespace), Feature::CommandsOf020, command.spec.name)
    }

    async fn script(&self, args: &[Bytes]) -> Result<Reply, Reply> {
        let name = subcommand(Id::Script, args).map_err(|error| error.reply())?.name();
        let is_mode = |word: &Bytes| {
            word.eq_ignore_ascii_case(b"sync") || word.eq_ignore_ascii_case(b"async")
        };
        match (name, &args[2..]) {
            ("load", [body]) => {
                let digest = Digest::of(body);
                if self.routes.scripts.get(&digest).is_none() {
                    self.load(digest, body.clone()).await?;
                }
                Ok(Reply::bulk(digest.to_string()))
            }
            ("exists", digests) => Ok(self.exist(digests).await),
            ("flush", mode) if mode.len() > 1 || !mode.iter().all(is_mode) => {
                Err(Reply::error("ERR SCRIPT FLUSH only support SYNC|ASYNC option"))
            }
            ("flush", _) => {
                self.ask_other_nodes(&CacheRequest::Flush, CACHE_DEADLINE).count().await;
                self.routes.scripts.flush();
                Ok(Reply::Ok)
            }
            _ => Err(Reply::error("ERR syntax error")),
        }
    }

    /// Caches a body if it compiles, and returns it.
    async fn load(&self, digest: Digest, body: Bytes) -> Result<Bytes, Reply> {
        let cache = &self.routes.scripts;
        if body.len() <= QUICK_BODY_BYTES {
            check_script(&body)?;
        } else {
            let (_permit, body) = (cache.compilers.acquire().await, body.clone());
            let checked = tokio::task::spawn_blocking(move || check_script(&body)).await;
            checked.map_err(|error| Reply::error(format!("ERR compiling failed: {error}")))??;
        }
        cache.insert(digest, &body);
        Ok(body)
    }

    /// Copies a body from the first other node that has it.
    async fn fetch(&self, digest: Digest) -> Result<Bytes, Reply> {
        let mut answers = self.ask_other_nodes(&CacheRequest::Fetch(digest), CACHE_DEADLINE);
        while let Some(answer) = answers.next().await {
            if let Some(Reply::Bulk(body)) = answer {
                self.routes.scripts.insert(digest, &body);
                return Ok(body);
            }
        }
        Err(Reply::error(NO_SCRIPT))
    }

    async fn exist(&self, names: &[Bytes]) -> Reply {
        let (mut found, mut missing) = (vec![Reply::Int(0); names.len()], Vec::new());
        for (index, name) in names.iter().enumerate() {
            match Digest::parse(name) {
                Some(it) if self.routes.scripts.get(&it).is_some() => found[index] = Reply::Int(1),
                digest => missing.extend(digest.map(|digest| (index, digest))),
            }
        }
        for some in missing.chunks(DIGESTS_MAX) {
            let request = CacheRequest::Exists(some.iter().map(|(_, digest)| *digest).collect());
            let mut answers = self.ask_other_nodes(&request, CACHE_DEADLINE);
            while some.iter().any(|(index, _)| found[*index] == Reply::Int(0))
                && let Some(answer) = answers.next().await
            {
                let Some(Reply::Array(there)) = answer else { continue };
                for ((index, _), exists) in some.iter().zip(there) {
                    if exists == Reply::Int(1) {
                        found[*index] = exists;
                    }
                }
            }
        }
        Reply::Array(found)
    }

    /// The answers of the other nodes as they arrive. `None` for a node that gave none.
    pub(super) fn ask_other_nodes(
        &self,
        request: &CacheRequest,
        deadline: Duration,
    ) -> impl Stream<Item = Option<Reply>> + Unpin + use<> {
        let (map, payload) = (self.routes.map(), request.encode());
        let others = map.iter().flat_map(|map| &map.nodes).filter(|it| it.name != self.routes.node);
        let clients = others.filter_map(|node| self.routes.client(Role::Node, &node.name));
        let calls = clients.map(|client| {
            let payload = payload.clone();
            async move {
                let answer = client.call(Class::Forward, kinds::SCRIPTS, payload, deadline);
                Reply::from_wire(&mut Decoder::shared(&answer.await.ok()?)).ok()
            }
        });
        calls.collect::<FuturesUnordered<_>>()
    }

    /// Executes FUNCTION. The namespace's first group decides, and its libraries are then copied to
    /// the others. That is done even if the command was refused, so repeating a command that was
    /// interrupted makes the groups equal again.
    pub(super) async fn function(
        self: &Arc<Self>,
        session: SessionView,
        map: &ClusterMap,
        command: &Command,
        limits: &BatchLimits,
    ) -> Reply {
        let groups = map.groups_of(session.namespace);
        let groups: Vec<GroupId> = groups.map(|group| group.id).collect();
        let Some((first, others)) = groups.split_first() else {
            return Reply::error("TRYAGAIN the namespace has no groups yet, or is gone");
        };
        let writes =
            subcommand(Id::Function, &command.args).is_ok_and(|sub| sub.flags.has(Flags::WRITE));
        if writes && let Err(refusal) = check_definitions((&*self.routes, map), session.namespace) {
            return refusal;
        }
        let reply = self.function_in(session, map, *first, command, limits).await;
        if !writes || reply.is_try_again() {
            return reply;
        }
        let mut copied = match others.is_empty() {
            true => Ok(()),
            false => self.copy_functions(session, map, (*first, others), command).await,
        };
        // After a split, the first child has the libraries of the first parent.
        let newer = copied.as_ref().err().and_then(|it| self.routes.map_to_replan(map, it));
        if let Some(newer) = newer {
            let groups = Vec::from_iter(newer.groups_of(session.namespace).map(|group| group.id));
            if let Some((first, others)) = groups.split_first() {
                copied = self.copy_functions(session, &newer, (*first, others), command).await;
            }
        }
        match copied {
            Err(Reply::Error(why)) if !reply.is_error() => {
                tracing::warn!(why = ?String::from_utf8_lossy(&why), "functions were not copied");
                unknown_outcome(
                    "UNKNOWN outcome: the functions were changed in some partitions only: repeat \
                     the command",
                )
            }
            _ if reply.is_error() => reply,
            _ => {
                let changed = (Kind::Library, changed_library(command, &reply));
                let kept =
                    self.await_definition(map, session.namespace, changed, limits.deadline());
                kept.await.err().unwrap_or(reply)
            }
        }
    }

    /// Copies until the source is unchanged afterwards, so that the copy of a concurrent older
    /// change cannot stay.
    pub(super) async fn copy_functions(
        self: &Arc<Self>,
        session: SessionView,
        map: &ClusterMap,
        (source, others): (GroupId, &[GroupId]),
        function: &Command,
    ) -> Result<(), Reply> {
        let command = |words: &[Bytes]| Command {
            spec: function.spec,
            args: [&function.args[..1], words].concat(),
        };
        let (dump, mut copied) = (command(&["DUMP".into()]), None);
        for _ in 0..COPIES_MAX {
            let limits = BatchLimits::new(&[], usize::MAX, None, self.deadline());
            let payload = match self.function_in(session, map, source, &dump, &limits).await {
                Reply::Bulk(payload) if copied.as_ref() == Some(&payload) => return Ok(()),
                Reply::Bulk(payload) => payload,
                error => return Err(error),
            };
            let restore = command(&["RESTORE".into(), payload.clone(), "FLUSH".into()]);
            let copies =
                others.iter().map(|it| self.function_in(session, map, *it, &restore, &limits));
            if let Some(error) = join_all(copies).await.into_iter().find(Reply::is_error) {
                return Err(error);
            }
            copied = Some(payload);
        }
        Err(Reply::error("ERR other clients keep changing the functions"))
    }

    async fn function_in(
        self: &Arc<Self>,
        session: SessionView,
        map: &ClusterMap,
        group: GroupId,
        command: &Command,
        limits: &BatchLimits,
    ) -> Reply {
        let mut replies =
            self.execute_in_group(session, map, group, from_ref(command), limits).await;
        replies.pop().unwrap_or_else(|| Reply::error("ERR FUNCTION was not answered"))
    }
}

/// Looks a function up in the reply to FUNCTION LIST.
fn is_read_only_function(libraries: &Reply, name: &[u8]) -> Option<bool> {
    fn is(reply: &Reply, word: &[u8]) -> bool {
        matches!(reply, Reply::Bulk(text) | Reply::Simple(text) if text.eq_ignore_ascii_case(word))
    }
    fn field<'a>(reply: &'a Reply, name: &[u8]) -> Option<&'a Reply> {
        let Reply::Map(fields) = reply else { return None };
        fields.iter().find(|(key, _)| is(key, name)).map(|(_, value)| value)
    }
    fn items(reply: &Reply) -> &[Reply] {
        match reply {
            Reply::Array(all) | Reply::Set(all) => all,
            _ => &[],
        }
    }
    let mut all = items(libraries).iter().filter_map(|it| field(it, b"functions")).flat_map(items);
    let function = all.find(|it| field(it, b"name").is_some_and(|known| is(known, name)))?;
    Some(items(field(function, b"flags")?).iter().any(|flag| is(flag, b"no-writes")))
}

/// The library that a successful FUNCTION has loaded or deleted; `None` if it may have changed any.
fn changed_library(command: &Command, reply: &Reply) -> Option<String> {
    let name = match reply {
        Reply::Bulk(loaded) => loaded,
        _ if command.args[1].eq_ignore_ascii_case(b"delete") => command.args.get(2)?,
        _ => return None,
    };
    Some(String::from_utf8_lossy(name).into_owned())
}
