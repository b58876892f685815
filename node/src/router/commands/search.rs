//! The `FT.*` commands over all groups of a namespace.
//!
//! The first group decides on a change of the indexes, and the others then adopt its catalog. That
//! is not atomic. A read that finds groups with different definitions finishes the change itself,
//! so an interrupted command never leaves a search with a part of the results.

use super::homes::check_definitions;
use crate::router::Router;
use crate::router::transact::no_map;
use crate::server::{BatchLimits, ClientPort, Deadline, SessionView, unknown_outcome};
use bytes::Bytes;
use flotilla_definitions::messages::Kind;
use flotilla_eval::search::gather::{self, Incomplete, Results};
use flotilla_eval::search::{Call, Request, Search};
use flotilla_model::index::Definition;
use flotilla_protocol::acl::Rights;
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::ClusterMap;
use flotilla_topology::ids::GroupId;
use futures::{Stream, StreamExt, stream};
use std::slice::from_ref;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Groups that are asked at the same time. Each answer can be as large as a reply.
const GROUPS_AT_ONCE: usize = 8;
/// How long a search waits for an index that is being built: below the timeouts of clients.
const BUILD_WAIT: Duration = Duration::from_secs(3);
/// The pause between two tries during that time.
const BUILD_POLL: Duration = Duration::from_millis(25);
/// How often one read copies the catalog while other clients keep changing it.
const REPAIRS_MAX: usize = 4;

/// The groups of one namespace, for one command.
struct Groups<'a> {
    router: &'a Arc<Router>,
    session: SessionView,
    map: &'a ClusterMap,
    /// Never empty.
    ids: Vec<GroupId>,
    deadline: Option<Deadline>,
}

impl Router {
    /// Has the other groups of a namespace adopt the catalog of the first.
    pub(super) async fn copy_indexes(
        self: &Arc<Self>,
        session: SessionView,
        map: &ClusterMap,
        ids: Vec<GroupId>,
    ) -> Result<(), Reply> {
        Groups { router: self, session, map, ids, deadline: None }.copy_catalog().await
    }

    /// See [`Backend::search`](crate::server::Backend::search).
    pub(in crate::router) async fn index_command(
        self: Arc<Self>,
        session: SessionView,
        command: Command,
        rights: Bytes,
    ) -> Result<Reply, Reply> {
        let map = self.routes.map().ok_or_else(no_map)?;
        self.admit(session.namespace, &command)?;
        let request = Request::parse(&command)?;
        let ids = map.groups_of(session.namespace);
        let ids: Vec<GroupId> = ids.map(|group| group.id).collect();
        if ids.is_empty() {
            return Err(Reply::error("TRYAGAIN the namespace has no groups yet, or is gone"));
        }
        // No single node could be named in a MOVED, so the cluster port forwards these too.
        let session = SessionView { door: ClientPort::Plain, ..session };
        let groups = Groups { router: &self, session, map: &map, ids, deadline: self.deadline() };
        match &request {
            Request::Create(definition) => {
                check_change(&rights, &command, &definition.prefixes)?;
                check_definitions((&*self.routes, &*map), session.namespace)?;
                let reply = groups.change(Call::Create(definition)).await?;
                if let Some(hint) = gather::prefix_hint(definition).filter(|_| reply == Reply::Ok) {
                    tracing::warn!(index = %definition.name.escape_ascii(), "{hint}");
                }
                groups.confirmed(&definition.name, reply).await
            }
            Request::Drop { name, delete_hashes } => {
                // Only a user who may not write all keys depends on the index's prefixes.
                if check_change(&rights, &command, &[Bytes::new()]).is_err() {
                    let found =
                        groups.definition(name).await?.ok_or_else(|| request.unknown_index())?;
                    let definition = Definition::from_wire(&found).map_err(unreadable)?;
                    check_change(&rights, &command, &definition.prefixes)?;
                }
                check_definitions((&*self.routes, &*map), session.namespace)?;
                if *delete_hashes {
                    groups.delete_hashes(name).await?;
                }
                match groups.change(Call::Drop(name)).await? {
                    Reply::Null => Err(request.unknown_index()),
                    reply => groups.confirmed(name, reply).await,
                }
            }
            Request::List => match groups.ask_first(Call::List).await {
                Reply::Array(names) => Ok(Reply::Set(names)),
                failure => Err(failure),
            },
            Request::Info(name) => {
                let call = Call::Info(name).command();
                groups.read(&request, || groups.info(&call)).await
            }
            Request::Search(search) => {
                let call = Call::Search(&command, rights).command();
                let began = Instant::now();
                groups.read(&request, || groups.search(search, &call, began)).await
            }
        }
    }
}

/// Creating or dropping an index needs the right to write all keys that it covers.
fn check_change(rights: &[u8], command: &Command, prefixes: &[Bytes]) -> Result<(), Reply> {
    let rights = Rights::from_wire(rights).map_err(unreadable)?;
    rights.check_write_prefixes(command, prefixes).map_err(|_| {
        Reply::error(
            "NOPERM this user has no permissions to write all keys with the index's prefixes",
        )
    })
}

fn unreadable(error: flotilla_base::codec::DecodeError) -> Reply {
    Reply::error(format!("ERR the rights to the index cannot be checked: {error}"))
}

impl Groups<'_> {
    async fn ask(&self, group: GroupId, call: &Command) -> Reply {
        let (calls, session) = (from_ref(call), self.session);
        let limits = BatchLimits::new(calls, session.reply_bytes_max, None, self.deadline);
        let mut replies =
            self.router.execute_in_group(session, self.map, group, calls, &limits).await;
        replies.pop().unwrap_or_else(|| Reply::error("ERR the group returned no reply"))
    }

    async fn ask_first(&self, call: Call<'_>) -> Reply {
        self.ask(self.ids[0], &call.command()).await
    }

    fn ask_each<'a>(
        &'a self,
        groups: &[GroupId],
        call: &'a Command,
    ) -> impl Stream<Item = Reply> + Unpin + use<'a> {
        let answers: Vec<_> = groups.iter().map(|group| self.ask(*group, call)).collect();
        stream::iter(answers).buffer_unordered(GROUPS_AT_ONCE)
    }

    /// Changes the catalog. It is copied even if the first group refuses the change, so repeating
    /// an interrupted command makes the groups equal.
    async fn change(&self, call: Call<'_>) -> Result<Reply, Reply> {
        let reply = self.ask_first(call).await;
        if reply.is_try_again() {
            return Err(reply);
        }
        if self.ids.len() == 1 {
            return Ok(reply);
        }
        let (router, mut copied) = (self.router, self.copy_catalog().await);
        // After a split, the first child has the catalog of the first parent.
        let newer = copied.as_ref().err().and_then(|it| router.routes.map_to_replan(self.map, it));
        if let Some(newer) = newer {
            let ids = Vec::from_iter(newer.groups_of(self.session.namespace).map(|it| it.id));
            if !ids.is_empty() {
                let (session, deadline) = (self.session, self.deadline);
                let children = Groups { router, session, map: &newer, ids, deadline };
                copied = children.copy_catalog().await;
            }
        }
        match copied {
            Err(_) if reply == Reply::Ok => Err(unknown_outcome(
                "UNKNOWN outcome: the indexes were changed in some partitions only: repeat the \
                 command",
            )),
            _ => Ok(reply),
        }
    }

    /// The reply to a change of an index, once a takeover would keep that.
    async fn confirmed(&self, name: &[u8], reply: Reply) -> Result<Reply, Reply> {
        if reply == Reply::Ok {
            let changed = (Kind::Index, Some(name.escape_ascii().to_string()));
            let namespace = self.session.namespace;
            self.router.await_definition(self.map, namespace, changed, self.deadline).await?;
        }
        Ok(reply)
    }

    async fn copy_catalog(&self) -> Result<(), Reply> {
        let adopt = match self.ask_first(Call::Share).await {
            Reply::Bulk(catalog) => Call::Adopt(catalog).command(),
            failure => return Err(failure),
        };
        let replies: Vec<Reply> = self.ask_each(&self.ids[1..], &adopt).collect().await;
        replies.into_iter().find(Reply::is_error).map_or(Ok(()), Err)
    }

    /// The encoded definition of an index, if it exists.
    async fn definition(&self, name: &Bytes) -> Result<Option<Bytes>, Reply> {
        match gather::definition(self.ask_first(Call::Info(name)).await) {
            Err(Incomplete::Failed(failure)) => Err(failure),
            found => Ok(found.ok()),
        }
    }

    /// Deletes the hashes of an index, if it exists. A step with an unknown outcome is not
    /// repeated, because it could still be applied after the reply.
    async fn delete_hashes(&self, name: &Bytes) -> Result<(), Reply> {
        let Some(definition) = self.definition(name).await? else { return Ok(()) };
        let mut wrote = false;
        for group in &self.ids {
            let mut next = Some(Bytes::new());
            while let Some(from) = next.take() {
                let step = Call::DeleteHashes(definition.clone(), from).command();
                match self.ask(*group, &step).await {
                    Reply::Ok => {}
                    Reply::Bulk(position) => next = Some(position),
                    failure if !wrote || failure.may_have_written() => return Err(failure),
                    _ => {
                        return Err(unknown_outcome(
                            "UNKNOWN outcome: some hashes may have been deleted, but a group did \
                             not finish; repeat the command",
                        ));
                    }
                }
                wrote = true;
            }
        }
        Ok(())
    }

    async fn info(&self, call: &Command) -> Result<Reply, Incomplete> {
        gather::info(self.ask_each(&self.ids, call).collect().await, self.session.protocol)
    }

    async fn search(
        &self,
        search: &Search,
        call: &Command,
        began: Instant,
    ) -> Result<Reply, Incomplete> {
        let (mut results, mut answers) = (Results::new(search), self.ask_each(&self.ids, call));
        let timed_out = || Incomplete::Failed(search.timed_out());
        loop {
            // Each group limits its own work. This also covers the waits for groups and builds.
            let answer = match search.time_limit() {
                Some(limit) => {
                    let left = limit.checked_sub(began.elapsed()).ok_or_else(timed_out)?;
                    tokio::time::timeout(left, answers.next()).await.map_err(|_| timed_out())?
                }
                None => answers.next().await,
            };
            let Some(answer) = answer else { break };
            results.add(answer)?;
        }
        results.finish(self.session.protocol)
    }

    /// Repeats a read of all groups while they differ or are building the index.
    async fn read<F: Future<Output = Result<Reply, Incomplete>>>(
        &self,
        request: &Request,
        attempt: impl Fn() -> F,
    ) -> Result<Reply, Reply> {
        let (began, mut repairs) = (Instant::now(), 0);
        loop {
            match attempt().await {
                Ok(reply) => return Ok(reply),
                Err(Incomplete::Failed(failure)) => return Err(failure),
                Err(Incomplete::Unknown) => return Err(request.unknown_index()),
                Err(Incomplete::Building) if began.elapsed() < BUILD_WAIT => {
                    tokio::time::sleep(BUILD_POLL).await;
                }
                Err(Incomplete::Building) => {
                    return Err(Reply::error(
                        "TRYAGAIN the index is still being built: FT.INFO shows its progress",
                    ));
                }
                Err(Incomplete::Differs) => {
                    repairs += 1;
                    if repairs > REPAIRS_MAX || self.copy_catalog().await.is_err() {
                        return Err(Reply::error(
                            "TRYAGAIN the index is being created or dropped in some partitions",
                        ));
                    }
                }
            }
        }
    }
}
