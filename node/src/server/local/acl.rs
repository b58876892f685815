//! The subcommands of ACL, with the replies of Redis 7.0.

use super::super::session::Session;
use super::{error_about, integer};
use crate::users::Edit;
use bytes::Bytes;
use flotilla_protocol::acl::{CATEGORIES, DEFAULT_USER, Selector, User, commands_in};
use flotilla_protocol::command::{Command, Id, is_container, lookup, named_subcommand, subcommand};
use flotilla_protocol::resp::Reply;
use ring::rand::{SecureRandom, SystemRandom};

const PASSWORD_BITS: i64 = 256;
const PASSWORD_BITS_MAX: i64 = 4096;
const LOG_ENTRIES: usize = 10;

const NO_FILE: &str = "ERR This Redis instance is not configured to use an ACL file. You may want \
    to specify users via the ACL SETUSER command and then issue a CONFIG REWRITE (assuming you \
    have a Redis configuration file set) in order to store users in the Redis configuration.";
const NOT_AN_INTEGER: &str = "ERR value is not an integer or out of range";

/// Whether a command is ACL SETUSER or DELUSER, which wait for the store: see [`edit`].
pub(in crate::server) fn edits(command: &Command) -> bool {
    command.spec.id == Id::Acl
        && subcommand(Id::Acl, &command.args)
            .is_ok_and(|sub| matches!(sub.name(), "setuser" | "deluser"))
}

/// For `ACL DELUSER`, the same command with only the users that exist.
pub(in crate::server) fn effective_deletion(
    session: &Session,
    command: &Command,
) -> Option<Command> {
    if super::display_name(command) != "acl|deluser" {
        return None;
    }
    let (accounts, (words, names)) = (session.shared.users.accounts(), command.args.split_at(2));
    let existing = accounts.iter().filter(|it| names.iter().any(|name| name == it.name.as_bytes()));
    let existing = existing.map(|account| Bytes::from(account.name.to_string()));
    Some(Command { spec: command.spec, args: words.iter().cloned().chain(existing).collect() })
}

/// Executes a command for which [`edits`] holds.
pub(in crate::server) async fn edit(session: &mut Session, command: &Command) -> Reply {
    let args = &command.args;
    let edit = match args[1].eq_ignore_ascii_case(b"setuser") {
        true => Edit::Set { name: args[2].clone(), rules: args[3..].to_vec() },
        false if args[2..].iter().any(|name| name == DEFAULT_USER) => {
            return Reply::error("ERR The 'default' user cannot be removed");
        }
        false => Edit::Delete { names: args[2..].to_vec() },
    };
    let changed = store(session, &edit).await;
    // A client that deleted its own user gets this reply, and is then disconnected.
    let _ = session.refresh_login();
    match (changed, edit) {
        (Err(error), _) => error,
        (Ok(_), Edit::Set { .. }) => Reply::Ok,
        (Ok(count), Edit::Delete { .. }) => Reply::Int(count as i64),
    }
}

/// Returns the number of changed users. No missing standby keeps a revocation from applying here.
pub(super) async fn store(session: &Session, edit: &Edit) -> Result<usize, Reply> {
    let changed = session.shared.users.edit(edit).await.map_err(|error| error.reply())?;
    session.shared.backend.clone().confirm_users(edit.names()).await?;
    Ok(changed)
}

pub(super) fn acl(session: &mut Session, name: &str, args: &[Bytes]) -> Reply {
    let accounts = session.shared.users.accounts();
    match (name, &args[2..]) {
        ("whoami", _) => Reply::bulk(session.login.account().name.to_string()),
        ("users", _) => Reply::bulks(accounts.iter().map(|account| account.name.to_string())),
        ("list", _) => Reply::bulks(
            accounts.iter().map(|one| format!("user {} {}", one.name, one.user.rules().join(" "))),
        ),
        ("getuser", [user]) => accounts.get(user).map_or(Reply::Null, |one| describe(&one.user)),
        ("cat", []) => Reply::bulks(CATEGORIES),
        ("cat", [category]) => commands_in(category).map_or_else(
            || error_about("ERR Unknown category '", &category[..category.len().min(128)], "'"),
            Reply::bulks,
        ),
        ("genpass", []) => generate_password(Some(PASSWORD_BITS)),
        ("genpass", [bits]) => generate_password(integer(bits)),
        ("log", []) => session.shared.acl_log.newest(LOG_ENTRIES),
        ("log", [word]) if word.eq_ignore_ascii_case(b"reset") => {
            session.shared.acl_log.clear();
            Reply::Ok
        }
        ("log", [count]) => match integer(count) {
            Some(count) => session.shared.acl_log.newest(usize::try_from(count).unwrap_or(0)),
            None => Reply::error(NOT_AN_INTEGER),
        },
        ("dryrun", [user, request @ ..]) => match accounts.get(user) {
            Some(account) => dry_run(session, &account.user, request),
            None => error_about("ERR User '", user, "' not found"),
        },
        ("save" | "load", _) => Reply::error(NO_FILE),
        ("setuser" | "deluser", _) => {
            Reply::error("ERR users cannot be changed inside a transaction")
        }
        _ => error_about(
            "ERR unknown subcommand or wrong number of arguments for '",
            &args[1],
            "'. Try ACL HELP.",
        ),
    }
}

fn describe(user: &User) -> Reply {
    let field = |name: &'static str, value| (Reply::bulk(name), value);
    let of_selector = |selector: &Selector| {
        vec![
            field("commands", Reply::bulk(selector.command_rules().join(" "))),
            field("keys", Reply::bulk(selector.key_rules().join(" "))),
            field("channels", Reply::bulk(selector.channel_rules().join(" "))),
        ]
    };
    let selectors = user.rights().selectors();
    let mut fields = vec![
        field("flags", Reply::Set(user.flags().into_iter().map(Reply::bulk).collect())),
        field("passwords", Reply::bulks(user.passwords().iter().map(|hash| hash.to_hex()))),
    ];
    fields.extend(of_selector(&selectors[0]));
    let others = selectors[1..].iter().map(|selector| Reply::Map(of_selector(selector)));
    fields.push(field("selectors", Reply::Array(others.collect())));
    // Only if they are set, so that the reply is otherwise that of Redis.
    if let Some(globs) = user.rights().namespaces() {
        fields.push(field("namespaces", Reply::bulk(globs.join(","))));
    }
    if let Some(name) = user.default_namespace() {
        fields.push(field("default-namespace", Reply::bulk(name.to_owned())));
    }
    Reply::Map(fields)
}

fn generate_password(bits: Option<i64>) -> Reply {
    let digits = match bits {
        None => return Reply::error(NOT_AN_INTEGER),
        Some(bits @ 1..=PASSWORD_BITS_MAX) => (bits as usize).div_ceil(4),
        Some(_) => {
            return Reply::error(
                "ERR ACL GENPASS argument must be the number of bits for the output password, a \
                 positive number up to 4096",
            );
        }
    };
    let mut password = vec![0; digits];
    if SystemRandom::new().fill(&mut password).is_err() {
        return Reply::error("ERR the operating system gives no random numbers");
    }
    password.iter_mut().for_each(|byte| *byte = b"0123456789abcdef"[usize::from(*byte & 15)]);
    Reply::bulk(password)
}

/// Checks a request as if the user had just logged in and sent it.
fn dry_run(session: &Session, user: &User, request: &[Bytes]) -> Reply {
    let is_known = lookup(&request[0]).is_some_and(|spec| match request.get(1) {
        Some(name) if is_container(spec.id) => named_subcommand(spec.id, name).is_some(),
        _ => true,
    });
    if !is_known {
        return error_about("ERR Command '", &request[0], "' not found");
    }
    let command = Command::parse(request.to_vec()).and_then(|command| {
        if request.len() > 1 && is_container(command.spec.id) {
            subcommand(command.spec.id, request)?;
        }
        Ok(command)
    });
    let home = crate::server::login::home_of(user);
    match command.map(|command| session.check(user, home, &command)) {
        Err(error) => error.reply(),
        Ok(Err(denied)) => denied.explanation(),
        Ok(Ok(())) => Reply::Ok,
    }
}
