//! The routes of the API, and what each one does. `openapi.json` describes the same table.

use super::bodies::{self, BatchBody, DeleteBody, JoinBody, LeaveBody, SetBody, TxnBody};
use super::data::Data;
use super::failure::Failure;
use super::query::Query;
use crate::kv::{GroupStatus, Kv, Member, MemberChange, Scan, Write};
use axum::http::StatusCode;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

pub(super) const OPENAPI: &str = include_str!("openapi.json");

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Get,
    Set,
    Delete,
    BatchWrite,
    Txn,
    GetSet,
    Prefix,
    Members,
    Join,
    Leave,
    Health,
    Metrics,
    OpenApi,
}

#[derive(Debug)]
pub(super) struct Route {
    pub(super) method: &'static str,
    pub(super) path: &'static str,
    /// The parameters that its query may have.
    pub(super) parameters: &'static [&'static str],
    action: Action,
}

const fn route(
    method: &'static str,
    path: &'static str,
    parameters: &'static [&'static str],
    action: Action,
) -> Route {
    Route { method, path, parameters, action }
}

pub(super) static ROUTES: [Route; 13] = [
    route("GET", "/get", &["key", "namespace"], Action::Get),
    route("POST", "/set", &["namespace"], Action::Set),
    route("POST", "/delete", &["namespace"], Action::Delete),
    route("POST", "/batch_write", &["namespace"], Action::BatchWrite),
    route("POST", "/txn", &["namespace"], Action::Txn),
    route("POST", "/getset", &["namespace"], Action::GetSet),
    route("GET", "/prefix", &["prefix", "limit", "cursor", "namespace"], Action::Prefix),
    route("GET", "/members", &[], Action::Members),
    route("POST", "/join", &[], Action::Join),
    route("POST", "/leave", &[], Action::Leave),
    route("GET", "/health", &[], Action::Health),
    route("GET", "/metrics", &["namespace"], Action::Metrics),
    route("GET", "/openapi.json", &[], Action::OpenApi),
];

/// A response that is not a failure.
pub(super) struct Answer {
    pub(super) status: StatusCode,
    pub(super) json: Vec<u8>,
}

impl Answer {
    pub(super) fn new(status: StatusCode, body: &impl Serialize) -> Answer {
        let mut json = serde_json::to_vec(body).expect("no response has a map with other keys");
        json.push(b'\n');
        json.shrink_to_fit();
        Answer { status, json }
    }

    fn ok(body: &impl Serialize) -> Result<Answer, Failure> {
        Ok(Answer::new(StatusCode::OK, body))
    }
}

impl Route {
    /// Whether it has a body and may change something.
    pub(super) fn writes(&self) -> bool {
        self.method == "POST"
    }

    /// Whether it needs no login. Load balancers have none.
    pub(super) fn is_public(&self) -> bool {
        matches!(self.action, Action::Health | Action::OpenApi)
    }

    /// Executes a request. `body` is dropped as soon as it is parsed.
    pub(super) async fn execute(
        &self,
        kv: &Kv,
        query: &Query,
        body: impl AsRef<[u8]>,
    ) -> Result<Answer, Failure> {
        match self.action {
            Action::Get => get(kv, query).await,
            Action::Set => set(kv, parse(body)?).await,
            Action::Delete => delete(kv, parse(body)?).await,
            Action::BatchWrite => batch_write(kv, parse(body)?).await,
            Action::Txn => txn(kv, parse(body)?).await,
            Action::GetSet => getset(kv, parse(body)?).await,
            Action::Prefix => prefix(kv, query).await,
            Action::Members => members(kv),
            Action::Join => join(kv, parse(body)?).await,
            Action::Leave => leave(kv, parse(body)?).await,
            Action::Health => health(kv),
            Action::Metrics => metrics(kv),
            Action::OpenApi => Ok(Answer { status: StatusCode::OK, json: OPENAPI.into() }),
        }
    }
}

fn parse<T: DeserializeOwned>(body: impl AsRef<[u8]>) -> Result<T, Failure> {
    bodies::parse(body.as_ref())
}

#[derive(Serialize)]
struct Item {
    key: Data,
    value: Option<Data>,
}

async fn get(kv: &Kv, query: &Query) -> Result<Answer, Failure> {
    let key = query.required("key")?;
    let value = kv.get(&key).await?.map(Data);
    Answer::ok(&Item { key: Data(key), value })
}

async fn set(kv: &Kv, SetBody { key, value }: SetBody) -> Result<Answer, Failure> {
    kv.write(Write::Set { key: key.0, value: value.0 }).await?;
    Answer::ok(&json!({ "success": true, "message": "the key was set" }))
}

async fn delete(kv: &Kv, body: DeleteBody) -> Result<Answer, Failure> {
    let deleted = kv.delete(body.key.0).await?;
    let message = if deleted { "the key was deleted" } else { "the key did not exist" };
    Answer::ok(&json!({ "success": true, "message": message, "deleted": deleted }))
}

async fn batch_write(kv: &Kv, body: BatchBody) -> Result<Answer, Failure> {
    let writes = body.into_writes()?;
    let message = format!("{} operations were applied", writes.len());
    kv.batch_write(writes).await?;
    Answer::ok(&json!({ "success": true, "message": message }))
}

async fn txn(kv: &Kv, body: TxnBody) -> Result<Answer, Failure> {
    #[derive(Serialize)]
    struct Response {
        success: bool,
        branch: bool,
        prev_values: Vec<Option<Data>>,
    }
    let result = kv.txn(body.into_txn()?).await?;
    let prev_values = result.previous.into_iter().map(|value| value.map(Data)).collect();
    Answer::ok(&Response { success: true, branch: result.branch, prev_values })
}

async fn getset(kv: &Kv, SetBody { key, value }: SetBody) -> Result<Answer, Failure> {
    #[derive(Serialize)]
    struct Response {
        success: bool,
        key: Data,
        old_value: Option<Data>,
        new_value: Data,
    }
    let old_value = kv.getset_bytes(key.0.clone(), value.0.clone()).await?.map(Data);
    Answer::ok(&Response { success: true, key, old_value, new_value: value })
}

async fn prefix(kv: &Kv, query: &Query) -> Result<Answer, Failure> {
    #[derive(Serialize)]
    struct Response {
        success: bool,
        prefix: Data,
        count: usize,
        items: Vec<Item>,
        next_cursor: Option<String>,
    }
    let scan = scan_of(query)?;
    let prefix = scan.prefix.clone();
    let page = kv.scan_prefix(scan).await?;
    let item = |(key, value)| Item { key: Data(key), value: Some(Data(value)) };
    let items: Vec<Item> = page.items.into_iter().map(item).collect();
    // The letter is the cursor's version, and keeps the cursor of the empty key from being empty.
    let next_cursor = page.next.map(|key| format!("k{}", URL_SAFE_NO_PAD.encode(key)));
    let count = items.len();
    Answer::ok(&Response { success: true, prefix: Data(prefix), count, items, next_cursor })
}

fn scan_of(query: &Query) -> Result<Scan, Failure> {
    let mut scan = Scan::prefix(query.required("prefix")?);
    if let Some(limit) = query.optional("limit") {
        // The scan itself refuses 0, with the range in its message.
        let number = std::str::from_utf8(&limit).ok().and_then(|text| text.parse().ok());
        scan.limit = number.unwrap_or(0);
    }
    if let Some(cursor) = query.optional("cursor").filter(|cursor| !cursor.is_empty()) {
        let key = cursor.strip_prefix(b"k").and_then(|key| URL_SAFE_NO_PAD.decode(key).ok());
        let key = key.filter(|key| key.starts_with(&scan.prefix));
        let message = "`cursor` must be the `next_cursor` of a page of the same prefix";
        scan.after = Some(key.ok_or_else(|| Failure::invalid(message))?.into());
    }
    Ok(scan)
}

fn members(kv: &Kv) -> Result<Answer, Failure> {
    let entry = |member: Member| {
        let fields = json!({
            "node_id": member.name,
            "endpoint": member.endpoint,
            "resp": member.resp,
            "datacenter": member.datacenter,
            "alive": member.alive,
            "state": member.state.as_str(),
            "replicas": member.replicas,
            "leaders": member.leaders,
        });
        (member.name, fields)
    };
    let members: Map<String, Value> = kv.members()?.into_iter().map(entry).collect();
    Answer::ok(&json!({ "success": true, "members": members }))
}

async fn join(kv: &Kv, body: JoinBody) -> Result<Answer, Failure> {
    let wait = bodies::wait_of(body.wait_ms)?;
    Ok(changed(&kv.join(&body.node_id, body.endpoint.as_deref(), wait).await?))
}

async fn leave(kv: &Kv, body: LeaveBody) -> Result<Answer, Failure> {
    let wait = bodies::wait_of(body.wait_ms)?;
    Ok(changed(&kv.leave(&body.node_id, wait).await?))
}

fn changed(change: &MemberChange) -> Answer {
    let body = json!({
        "success": true,
        "message": change.message,
        "done": change.done,
        "state": change.state.as_str(),
        "replicas": change.replicas,
    });
    Answer::new(if change.done { StatusCode::OK } else { StatusCode::ACCEPTED }, &body)
}

fn health(kv: &Kv) -> Result<Answer, Failure> {
    let (readiness, group) = kv.health()?;
    let group = group.unwrap_or_default();
    let body = json!({
        "status": if readiness.ok { "ok" } else { "unavailable" },
        "reasons": readiness.details.get("reasons"),
        "node_id": kv.node()?,
        "is_leader": group.is_leader,
        "current_leader": group.current_leader,
        "current_term": group.current_term,
        "state": group.state,
    });
    let status = if readiness.ok { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    Ok(Answer::new(status, &body))
}

fn metrics(kv: &Kv) -> Result<Answer, Failure> {
    #[derive(Serialize)]
    struct Response {
        node_id: String,
        /// Rockraft has one group, and its clients look for these fields here.
        #[serde(flatten)]
        first: GroupStatus,
        groups: Vec<GroupStatus>,
    }
    let groups = kv.groups()?;
    let first = groups.first().cloned().unwrap_or_default();
    Answer::ok(&Response { node_id: kv.node()?, first, groups })
}
