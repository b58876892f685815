//! `CONFIG SET requirepass`. As in Redis, it replaces the passwords of the user `default`.

use super::super::session::Session;
use crate::users::Edit;
use bytes::Bytes;
use flotilla_protocol::acl::DEFAULT_USER;
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;

pub(in crate::server) fn is_set_by(command: &Command) -> bool {
    super::display_name(command) == "config|set"
        && command.args[2..]
            .as_chunks()
            .0
            .iter()
            .any(|[name, _]| name.eq_ignore_ascii_case(b"requirepass"))
}

pub(in crate::server) async fn set(session: &Session, command: &Command) -> Reply {
    // Users are stored for the whole cluster, which cannot be one step with this node's settings.
    let [_, _, _, password] = &command.args[..] else {
        return Reply::error(
            "ERR CONFIG SET failed (possibly related to argument 'requirepass') - it changes the \
             cluster's default user, so it must be set alone",
        );
    };
    let rule: Bytes =
        if password.is_empty() { "nopass".into() } else { [b">", &password[..]].concat().into() };
    let edit = Edit::Set { name: DEFAULT_USER.into(), rules: vec!["resetpass".into(), rule] };
    super::acl::store(session, &edit).await.err().unwrap_or(Reply::Ok)
}
