//! Reads and adds the ACL users of a cluster or a standalone node.

use super::{Cluster, Route, unexpected};
use crate::error::{Error, Result};
use flotilla_protocol::acl::DEFAULT_USER;
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::{PdRequest, PdResponse, UserChange, UserRules};
use std::collections::BTreeMap;

/// Attempts at adding users while others change the table.
const ATTEMPTS_MAX: usize = 8;

/// The rules of each user, with the hashes of its passwords.
pub type Users = BTreeMap<String, UserRules>;

/// Splits a line of `ACL LIST`. An open `default` counts as not set.
fn listed_user(line: &Reply) -> Option<(String, UserRules)> {
    let Reply::Bulk(line) = line else { return None };
    let mut words = std::str::from_utf8(line).ok()?.split(' ').skip(1).map(str::to_owned);
    let (name, rules) = (words.next()?, Vec::from_iter(words));
    let stated = rules.iter().filter(|rule| *rule != "sanitize-payload");
    let is_open = stated.eq(["on", "nopass", "~*", "&*", "+@all"]);
    (name != DEFAULT_USER || !is_open).then_some((name, UserRules(rules)))
}

impl Cluster {
    /// The users that have been set.
    pub async fn users(&self) -> Result<Users> {
        if let Route::Standalone(node) = &self.route {
            let Reply::Array(lines) = node.send(&["ACL", "LIST"]).await? else {
                return Err(unexpected());
            };
            return Ok(lines.iter().filter_map(listed_user).collect());
        } else if self.map().users_version == 0 {
            return Ok(Users::new());
        }
        match self.ask_pd(PdRequest::GetUsers).await? {
            PdResponse::Users { table, applied: true } => {
                Ok(table.users.iter().map(|(name, it)| (name.clone(), it.rules.clone())).collect())
            }
            _ => Err(Error::Refused("PD has lost the users: see `flotilla status`".to_owned())),
        }
    }

    /// Adds users that do not exist.
    pub(crate) async fn add_users(&self, users: Users) -> Result<()> {
        let mut users = Vec::from_iter(users);
        if let Route::Standalone(node) = &self.route {
            // A change of `default` may take this connection's rights away.
            users.sort_by_key(|(name, _)| name == DEFAULT_USER);
            for (name, UserRules(rules)) in &users {
                let mut words = vec!["ACL", "SETUSER", name];
                words.extend((name == DEFAULT_USER).then_some("reset"));
                words.extend(rules.iter().map(String::as_str));
                node.send(&words).await?;
            }
            return Ok(());
        }
        let add = |(name, rules)| UserChange { name, from: None, to: Some(rules) };
        let changes = Vec::from_iter(users.into_iter().map(add));
        // As a whole table, because linked clusters would follow a change, and so get users back
        // that they have deleted. Any change after the map was read has at least this version.
        for _ in 0..ATTEMPTS_MAX {
            let epoch = self.route.fetch_map().await?.0.epoch.0;
            let PdResponse::Users { table, applied: true } =
                self.ask_pd(PdRequest::GetUsers).await?
            else {
                break;
            };
            let Some(table) = table.changed(&changes, epoch.max(table.version) + 1) else { break };
            let now = match self.change(PdRequest::RestoreUsers { table }).await? {
                PdResponse::Users { table, .. } => table,
                _ => return Err(unexpected()),
            };
            if changes.iter().all(|change| now.rules(&change.name) == change.to.as_ref()) {
                return Ok(());
            }
        }
        Err(Error::Refused("the users have changed meanwhile: try again".to_owned()))
    }
}
