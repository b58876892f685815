//! Whether a connection's user may still have its pushes. A subscriber sends no commands, so this
//! is checked before pushes are written, and whenever the users change.

use super::client::Pushes;
use crate::server::listener::Shared;
use crate::server::local::sentinel_port::discovery_request;
use crate::server::session::Session;
use bytes::Bytes;
use flotilla_group::messages::feed::SubscriptionKind;
use flotilla_protocol::acl::Rights;
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use std::sync::Arc;

/// Makes every connection with pushes check its rights after each change of the users.
pub(super) fn watch_users(shared: &Arc<Shared>) {
    let (mut changes, shared) = (shared.users.watch(), Arc::downgrade(shared));
    tokio::spawn(async move {
        while changes.changed().await.is_ok()
            && let Some(shared) = shared.upgrade()
        {
            shared.clients.all().iter().for_each(|client| client.mailbox.wake_if_used());
        }
    });
}

impl Session {
    /// False if the connection must be closed: its user has lost a right that its pushes need, or a
    /// login has moved it to a namespace with other channels.
    pub(in crate::server) fn may_keep_pushes(&mut self) -> bool {
        if self.pushes.is_none() {
            return true;
        }
        if self.refresh_login().is_err() {
            return false;
        }
        let account = self.login.account().clone();
        let Some(pushes) = self.pushes.as_deref() else { return true };
        let checked = pushes.checked.as_ref();
        if checked.is_some_and(|(of, at)| Arc::ptr_eq(of, &account) && *at == self.namespace) {
            return true;
        }
        let is_allowed = self.allows(account.user.rights(), pushes);
        let namespace = self.namespace.clone();
        self.pushes().checked = is_allowed.then_some((account, namespace));
        is_allowed
    }

    fn allows(&self, rights: &Rights, pushes: &Pushes) -> bool {
        if self.is_sentinel() {
            return rights.check(&discovery_request()).is_ok();
        }
        let may_monitor = || {
            let monitor = Command::parse(vec![Bytes::from_static(b"monitor")]);
            monitor.is_ok_and(|monitor| rights.check(&monitor).is_ok())
        };
        let may_subscribe = |kind| {
            let is_pattern = kind == SubscriptionKind::Pattern;
            pushes.names(kind).iter().all(|name| rights.allows_channel(name, is_pattern))
        };
        let may_use = |id| {
            rights.check_namespace(self.namespace.as_bytes()).is_ok()
                && self.space().is_ok_and(|selected| selected.id == id)
        };
        (!pushes.is_monitor() || may_monitor())
            && SubscriptionKind::ALL.into_iter().all(may_subscribe)
            && pushes.space().is_none_or(|space| may_use(space.id))
            && pushes.tracking().is_none_or(|all| self.may_track(rights, &all.prefixes).is_ok())
    }

    /// A user that is limited to some namespaces may send invalidations only to its own clients.
    pub(in crate::server) fn may_redirect_to(&self, client: u64) -> Result<(), Reply> {
        let own = self.login.account();
        let target = self.shared.clients.find(client).and_then(|client| client.state().account);
        if own.user.rights().namespaces().is_none() || target.is_some_and(|it| it.name == own.name)
        {
            return Ok(());
        }
        Err(Reply::error(
            "NOPERM this user has no permissions to redirect to another user's client",
        ))
    }

    /// Broadcast tracking reveals the names of all keys with these prefixes, in every namespace
    /// that shares the selected one's channels.
    pub(in crate::server) fn may_track(
        &self,
        rights: &Rights,
        prefixes: &[Bytes],
    ) -> Result<(), Reply> {
        let selected = rights.check_namespace(self.namespace.as_bytes());
        selected.map_err(|denied| denied.reply())?;
        if prefixes.is_empty() {
            return Ok(());
        }
        if !prefixes.iter().all(|prefix| may_read_all(rights, prefix)) {
            return Err(Reply::error(
                "NOPERM this user has no permissions to read all keys with the given prefixes",
            ));
        }
        let (space, map) = (self.space()?, self.shared.backend.map());
        let namespaces = map.iter().flat_map(|map| &map.namespaces);
        let mut shared = namespaces.filter(|info| super::space_of(info) == space.id);
        let checked = shared.try_for_each(|info| rights.check_namespace(info.spec.name.as_bytes()));
        checked.map_err(|denied| denied.reply())
    }
}

/// Whether a key pattern of the form `text*` lets the user read every key with this prefix.
pub(super) fn may_read_all(rights: &Rights, prefix: &[u8]) -> bool {
    let covers = |rule: String| {
        let glob = rule.strip_prefix('~').or_else(|| rule.strip_prefix("%R~"));
        let text = glob.and_then(|glob| glob.strip_suffix('*'));
        text.is_some_and(|text| {
            !text.contains(['*', '?', '[', '\\']) && prefix.starts_with(text.as_bytes())
        })
    };
    rights.selectors().iter().flat_map(|selector| selector.key_rules()).any(covers)
}
