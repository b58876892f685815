//! Prepares a connection's scripting commands before they are routed or put into a transaction.

use super::local;
use super::session::Session;
use super::slowest::script_of;
use flotilla_group::messages::transaction::Transaction;
use flotilla_protocol::command::{Command, Family, is_container, subcommand};
use flotilla_protocol::resp::Reply;

/// Whether a command must pass [`prepare`].
pub(super) fn is_scripting(command: &Command) -> bool {
    command.spec.family == Family::Scripting
}

/// Returns the command for the groups. The error is its reply, if the node has answered it.
pub(super) async fn prepare(session: &mut Session, command: Command) -> Result<Command, Reply> {
    if is_container(command.spec.id) {
        let sub = subcommand(command.spec.id, &command.args).map_err(|error| error.reply())?;
        if sub.name() == "help" {
            return Err(local::help(&command));
        }
    }
    let (view, rights) = (session.view()?, session.login.account().wire_rights.clone());
    let prepared = session.shared.backend.clone().prepare_script(view, command, rights).await?;
    session.record.update(|state| state.script = script_of(&prepared));
    Ok(prepared)
}

/// Prepares the scripts of a TXN. An error is the reply to all of it.
pub(super) async fn prepare_all(
    session: &mut Session,
    mut transaction: Transaction,
) -> Result<Transaction, Reply> {
    for command in transaction.then.iter_mut().chain(&mut transaction.otherwise) {
        if is_scripting(command) {
            *command = prepare(session, command.clone()).await?;
        }
    }
    Ok(transaction)
}
