//! Which user a connection has, and the check of its commands against that user's rights.
//!
//! A connection holds its user as of one generation of the node's users, and looks it up again at
//! the first command after a change. For an unrestricted user that comparison is the whole check.

use super::acl_log::{Context, Denial};
use super::listener::Shared;
use super::session::{DEFAULT_NAMESPACE, Session};
use crate::users::{Account, Users};
use flotilla_group::messages::transaction::Transaction;
use flotilla_net::hosts::is_loopback;
use flotilla_protocol::acl::{Denied, PasswordHash, User, namespace_named};
use flotilla_protocol::command::{
    Command, Family, Flags, Id, Place, Spec, is_container, subcommand,
};
use flotilla_protocol::resp::Reply;
use flotilla_topology::database::database_number;
use std::sync::Arc;

const WRONGPASS: &str = "WRONGPASS invalid username-password pair or user is disabled.";
const PROTECTED: &str = "DENIED this node is in protected mode, where only clients on loopback may \
    log in without a password: give the user a password, or turn protected mode off";

/// The user of a connection; `default` until it authenticates.
pub(super) struct Login {
    account: Arc<Account>,
    /// The generation of the users that `account` is from.
    generation: u64,
    /// Equal to `generation` if no command needs a check, and otherwise 0.
    unrestricted_at: u64,
    /// The node did not know the users in that generation.
    provisional: bool,
}

impl Login {
    /// The login of a new connection.
    pub(super) fn new(users: &Users) -> Login {
        // In this order, a concurrent change makes the login look outdated rather than current.
        let (generation, accounts) = (users.generation(), users.accounts());
        let account = accounts.default_account().clone();
        Login { account, generation, unrestricted_at: 0, provisional: !accounts.is_known() }
    }

    /// The user.
    pub(super) fn account(&self) -> &Arc<Account> {
        &self.account
    }

    /// The namespace that the user starts in, and that `SELECT 0` means.
    pub(super) fn home(&self) -> &str {
        home_of(&self.account.user)
    }
}

/// The namespace that a user starts in.
pub(super) fn home_of(user: &User) -> &str {
    user.default_namespace().unwrap_or(DEFAULT_NAMESPACE)
}

/// The name of the namespace that `SELECT given` means to a user.
pub(super) fn selected_by<'a>(user: &'a User, given: &'a [u8]) -> &'a [u8] {
    if given == b"0" { home_of(user).as_bytes() } else { given }
}

impl Session {
    /// Logs the connection out: it has the user `default`, authenticated if that needs no password.
    pub(super) fn log_out(&mut self) {
        self.login = Login::new(&self.shared.users);
        self.authenticated = false;
        self.settle();
        self.enter_home();
    }

    /// Derives everything that follows from the login's account.
    fn settle(&mut self) {
        let Login { account, generation, provisional, .. } = &self.login;
        let user = &account.user;
        self.authenticated |= user.is_enabled() && user.is_nopass() && !self.needs_password();
        let is_free = self.authenticated && !provisional && user.rights().is_unrestricted();
        self.record.update(|state| state.account = Some(account.clone()));
        self.login.unrestricted_at = if is_free { *generation } else { 0 };
    }

    /// Whether protected mode keeps this client from users that have no password.
    fn needs_password(&self) -> bool {
        self.shared.users.protected_mode && !is_loopback(&self.record.peer)
    }

    /// The reply to a client that has not logged in.
    pub(super) fn login_required(&self) -> Reply {
        if !self.needs_password() || !self.shared.users.accounts().admits_anonymous() {
            return Reply::error("NOAUTH Authentication required.");
        }
        Reply::error(PROTECTED)
    }

    fn enter_home(&mut self) {
        self.written.leave(&self.namespace);
        self.namespace = self.login.home().to_owned();
        self.record.update(|state| state.namespace.clone_from(&self.namespace));
    }

    /// Follows a change of the users. Closes the connection if its user is gone.
    pub(super) fn refresh_login(&mut self) -> Result<(), Reply> {
        let generation = self.shared.users.generation();
        if generation == self.login.generation {
            return Ok(());
        }
        let accounts = self.shared.users.accounts();
        // A provisional login was checked against passwords that may have been outdated.
        let is_void = self.login.provisional && self.authenticated && accounts.table().version > 0;
        let Some(account) = accounts.successor(&self.login.account).filter(|_| !is_void) else {
            self.closing = true;
            return Err(Reply::error("NOAUTH the login of this connection has ended: reconnect"));
        };
        let (account, provisional) = (account.clone(), !accounts.is_known());
        self.login = Login { account, generation, unrestricted_at: 0, provisional };
        let was_authenticated = self.authenticated;
        self.settle();
        if !was_authenticated {
            self.enter_home();
        }
        Ok(())
    }

    /// AUTH. The error is the same for an unknown user, a disabled one and a wrong password.
    pub(super) fn authenticate(&mut self, name: &[u8], password: &[u8]) -> Result<(), Reply> {
        let (generation, accounts) = (self.shared.users.generation(), self.shared.users.accounts());
        let hash = PasswordHash::of(password);
        let Some(account) = accounts.get(name).filter(|account| account.user.accepts(hash)) else {
            if !accounts.is_known() {
                return Err(self.users_unknown());
            }
            self.log_denial("auth", b"AUTH", name, Context::TopLevel);
            return Err(Reply::error(WRONGPASS));
        };
        if account.user.is_nopass() && self.needs_password() {
            self.log_denial("auth", b"AUTH", name, Context::TopLevel);
            return Err(if accounts.is_known() {
                Reply::error(PROTECTED)
            } else {
                self.users_unknown()
            });
        }
        let (account, provisional) = (account.clone(), !accounts.is_known());
        let login = Login { account, generation, unrestricted_at: 0, provisional };
        // As in Redis, a login keeps the selected namespace, unless a default namespace is
        // involved.
        let moves = login.home() != self.login.home();
        (self.login, self.authenticated) = (login, true);
        self.settle();
        if moves {
            self.enter_home();
        }
        Ok(())
    }

    /// Whether `AUTH password` is a mistake, because `default` has no password.
    pub(super) fn default_is_nopass(&self) -> bool {
        let accounts = self.shared.users.accounts();
        accounts.is_known() && accounts.default_account().user.is_nopass()
    }

    fn users_unknown(&self) -> Reply {
        if self.shared.backend.map().is_none() {
            return self.no_namespace(&self.namespace);
        }
        Reply::error("LOADING this node has not received its cluster's ACL users yet, try again")
    }

    /// Checks that the connection may execute or queue a command. The error is the reply.
    #[inline]
    pub(super) fn authorize(&mut self, command: &Command) -> Result<(), Reply> {
        if self.login.unrestricted_at == self.shared.users.generation() {
            return Ok(());
        }
        self.authorize_restricted(command)
    }

    #[inline(never)]
    fn authorize_restricted(&mut self, command: &Command) -> Result<(), Reply> {
        self.refresh_login()?;
        let spec = command.spec;
        if spec.flags.has(Flags::NO_AUTH) {
            return Ok(());
        }
        if !self.authenticated {
            return Err(self.login_required());
        }
        if self.login.provisional && !is_harmless(command, self.shared.backend.map().is_some()) {
            return Err(self.users_unknown());
        }
        let user = &self.login.account.user;
        let is_open = self.transaction.is_open();
        let checked = self.check(user, &self.namespace, command).and_then(|()| {
            // The rules may have changed since the commands were queued.
            let queued = (spec.id == Id::Exec).then(|| self.transaction.queued());
            queued.into_iter().flatten().try_for_each(|one| self.check(user, &self.namespace, one))
        });
        let Err(denied) = checked else { return Ok(()) };
        if command.args.len() > 1 && is_container(spec.id) {
            subcommand(spec.id, &command.args).map_err(|error| error.reply())?;
        }
        let context = if is_open { Context::Multi } else { Context::TopLevel };
        let name = self.login.account.name.as_bytes();
        self.log_denial(denied.reason(), denied.object(), name, context);
        Err(denied.reply())
    }

    /// Whether a change of the users forbids any of these commands, which were authorized before.
    pub(super) fn is_revoked<'c>(&self, commands: impl IntoIterator<Item = &'c Command>) -> bool {
        let accounts = self.shared.users.accounts();
        let Some(account) = accounts.successor(&self.login.account) else { return true };
        let is_denied = |command: &Command| {
            let sent = flotilla_group::messages::script::unsealed(command);
            self.check(&account.user, &self.namespace, sent.as_ref().unwrap_or(command)).is_err()
        };
        !Arc::ptr_eq(account, &self.login.account) && commands.into_iter().any(is_denied)
    }

    /// Replaces the target database 0 of MOVE or COPY with the one that `SELECT 0` means.
    pub(super) fn resolve_database(&self, command: &mut Command) -> Result<(), Reply> {
        let options = match command.spec.id {
            Id::Move => &mut command.args[2..],
            Id::Copy => &mut command.args[3..],
            _ => return Ok(()),
        };
        let home = self.login.home();
        for zero in options.iter_mut().filter(|word| word.as_ref() == b"0") {
            let number = database_number(home).ok_or_else(|| {
                Reply::error(format!(
                    "ERR database 0 is the named namespace '{home}' for this user: to transfer a \
                     key there, use DUMP and RESTORE"
                ))
            })?;
            *zero = number.to_string().into();
        }
        Ok(())
    }

    /// Checks a command in the namespace `selected`, with the commands that it contains and all
    /// other namespaces that it reaches.
    pub(super) fn check(
        &self,
        user: &User,
        selected: &str,
        command: &Command,
    ) -> Result<(), Denied> {
        let rights = user.rights();
        rights.check(command)?;
        if rights.namespaces().is_some() {
            if uses_namespace(command.spec) || super::local::slot_keys::answers(command) {
                rights.check_namespace(selected.as_bytes())?;
            }
            // The only setting that such a user may change is one that all databases share.
            if command.spec.id == Id::Config && command.args[1].eq_ignore_ascii_case(b"set") {
                rights.check_namespace(selected.as_bytes())?;
                if database_number(selected).is_some() {
                    self.check_all_databases(user)?;
                }
            }
            self.check_other_namespaces(user, command)?;
        }
        // A TXN that cannot be parsed executes nothing.
        if command.spec.id == Id::Txn
            && let Ok(transaction) = Transaction::parse(&command.args)
        {
            for condition in &transaction.conditions {
                rights.check_read(command, &condition.key)?;
            }
            transaction.commands().try_for_each(|one| self.check(user, selected, one))?;
        }
        Ok(())
    }

    fn check_other_namespaces(&self, user: &User, command: &Command) -> Result<(), Denied> {
        let (rights, args) = (user.rights(), &command.args);
        let check = |given: &[u8]| rights.check_namespace(selected_by(user, given));
        match command.spec.id {
            Id::Select => check(&args[1]),
            Id::Move => check(&args[2]),
            Id::Copy => {
                let mut named =
                    args[3..].windows(2).filter(|pair| pair[0].eq_ignore_ascii_case(b"db"));
                named.try_for_each(|pair| check(&pair[1]))
            }
            Id::FlushAll => self.check_all_databases(user),
            _ => Ok(()),
        }
    }

    fn check_all_databases(&self, user: &User) -> Result<(), Denied> {
        let map = self.shared.backend.map();
        let names = map.iter().flat_map(|map| &map.namespaces).map(|ns| &ns.spec.name);
        let mut databases = names.filter(|name| database_number(name).is_some());
        databases.try_for_each(|name| user.rights().check_namespace(name.as_bytes()))
    }

    /// False for a keyspace notification from a database that the user may not use. Databases
    /// share their channels, so a pattern can match those of all of them.
    pub(super) fn may_receive(&self, push: &Reply) -> bool {
        let rights = self.login.account.user.rights();
        if rights.namespaces().is_none() || database_number(&self.namespace).is_none() {
            return true;
        }
        let Reply::Push(parts) = push else { return true };
        let [.., Reply::Bulk(channel), Reply::Bulk(_)] = &parts[..] else { return true };
        let rest = channel.strip_prefix(b"__keyspace@").or(channel.strip_prefix(b"__keyevent@"));
        let database = rest.and_then(|rest| rest.split(|byte| *byte == b'_').next());
        database.is_none_or(|database| rights.check_namespace(namespace_named(database)).is_ok())
    }

    fn log_denial(&self, reason: &'static str, object: &[u8], user: &[u8], context: Context) {
        metrics::counter!("flotilla_acl_denied_total", "reason" => reason).increment(1);
        let denial = Denial::new(reason, context, object, user);
        self.shared.acl_log.add(denial, self.record.line(), std::time::Instant::now());
    }
}

/// Closes the connections of deleted users, which may be idle or blocked.
pub(super) async fn close_deleted(shared: Arc<Shared>) {
    let mut changes = shared.users.watch();
    loop {
        let accounts = changes.borrow_and_update().clone();
        for client in shared.clients.all() {
            let is_deleted = |account: Arc<Account>| {
                // The client may have logged in under a newer table than this one.
                account.created <= accounts.table().version
                    && accounts.successor(&account).is_none()
            };
            if client.state().account.is_some_and(is_deleted) {
                client.close("killed");
            }
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Whether a command reads or changes anything in the selected namespace.
fn uses_namespace(spec: &Spec) -> bool {
    match spec.family {
        Family::Connection => false,
        Family::Transaction => !matches!(spec.id, Id::Multi | Id::Discard | Id::Unwatch),
        Family::Server => spec.place != Place::Connection || spec.is_write(),
        _ => true,
    }
}

/// Whether a command is allowed before the node knows its users. Health checks and connection
/// handshakes need these.
fn is_harmless(command: &Command, has_map: bool) -> bool {
    match command.spec.id {
        Id::Ping | Id::Echo | Id::Select | Id::Time | Id::Command => true,
        // With a map these describe the cluster and its keys.
        Id::Info | Id::Cluster | Id::Sentinel => !has_map,
        Id::Client => !subcommand(Id::Client, &command.args)
            .is_ok_and(|sub| sub.flags.has(Flags::ADMIN) || sub.name() == "tracking"),
        _ => false,
    }
}
