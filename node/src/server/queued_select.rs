//! SELECT inside MULTI.
//!
//! A transaction is one log entry of one group, so all its commands on keys must be in one
//! namespace. SELECT may come before them to choose it, and after them to leave it. It takes effect
//! only if the transaction is executed.

use super::login::selected_by;
use super::session::Session;
use flotilla_eval::colocation::uses_all_keys;
use flotilla_protocol::command::{Command, Family, Id, Place};
use flotilla_protocol::resp::Reply;

fn abort(reason: &str) -> Reply {
    Reply::error(format!("EXECABORT Transaction discarded because of: {reason}"))
}

impl Session {
    /// The namespace in which the queued commands use keys. The error is the reply to EXEC.
    pub(super) fn namespace_of<'c>(
        &self,
        queued: impl Iterator<Item = &'c Command>,
    ) -> Result<String, Reply> {
        let (mut selected, mut used) = (self.namespace.as_str(), None);
        for command in queued {
            let spec = command.spec;
            if spec.id == Id::Select {
                // Redis would go on in the previous database, and so write to the wrong one.
                selected =
                    str::from_utf8(selected_by(&self.login.account().user, &command.args[1]))
                        .ok()
                        .filter(|name| self.shared.backend.namespace(name).is_some())
                        .ok_or_else(|| abort("SELECT names no existing database or namespace"))?;
                self.check_routing(selected).map_err(|_| {
                    abort("the cluster port does not serve a namespace that is routed by prefix")
                })?;
            } else if (spec.family, spec.place) == (Family::PubSub, Place::Connection) {
                return Err(abort("SELECT and subscriptions cannot be in one transaction"));
            } else if (spec.place == Place::Group || uses_all_keys(command))
                && *used.get_or_insert(selected) != selected
            {
                return Err(abort("a transaction can use the keys of only one database"));
            }
        }
        Ok(used.unwrap_or(&self.namespace).to_owned())
    }
}
