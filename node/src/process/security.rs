//! Sets up client security when a node starts: its ACL users, and TLS on the client ports.

use super::StartError;
use super::groups::GroupKeeper;
use crate::config::{Config, Settings};
use crate::users::Users;
use flotilla_net::pd_client::{PdClient, read_map};
use flotilla_net::tls::Tls;
use flotilla_net::tls::client_port::ClientTls;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// Loads the certificate of the client ports, if they have TLS.
pub(super) fn client_tls(config: &Config) -> Result<Option<ClientTls>, StartError> {
    Ok(config.client_tls.as_ref().map(ClientTls::load).transpose()?)
}

/// The node's users, under its `protected_mode`.
pub(super) async fn open_users(
    settings: &Settings,
    tls: Option<&Tls>,
) -> Result<Arc<Users>, StartError> {
    let mut users = read_users(&settings.config, tls).await?;
    users.protected_mode = settings.options.protected_mode;
    Ok(Arc::new(users))
}

/// Reads the users from the data directory. A cluster member, which has `tls`, also asks PD.
async fn read_users(config: &Config, tls: Option<&Tls>) -> Result<Users, StartError> {
    let (dir, password) = (&config.dir, config.password()?);
    let Some(tls) = tls else {
        let users = Users::standalone(dir, password.as_deref());
        let failed = |source| StartError::Directory { dir: dir.display().to_string(), source };
        return users.map_err(failed);
    };
    let cached = read_map(&dir.join("map.json")).ok().filter(|map| map.cluster == config.cluster);
    let users = Users::member(dir, password.as_deref(), cached.map(|map| map.users_version));
    if users.accounts().is_known() {
        users.catch_up(&PdClient::new(config.pd.clone(), tls.clone())).await;
    }
    Ok(users)
}

/// Keeps a member's users current until `stop`. The node is not ready before it knows them.
pub(super) fn follow_users(
    users: Arc<Users>,
    pd: PdClient,
    keeper: Arc<GroupKeeper>,
    stop: CancellationToken,
) {
    let mut accounts = users.watch();
    keeper.monitor.note_users_unknown(!accounts.borrow().is_known());
    tokio::spawn(stop.run_until_cancelled_owned(async move {
        let note_known = async {
            if accounts.wait_for(|accounts| accounts.is_known()).await.is_ok() {
                keeper.monitor.note_users_unknown(false);
            }
        };
        tokio::join!(users.follow(pd), note_known);
    }));
}

/// Logs `warning` whenever clients come to need no login, and reports that state to PD.
pub(super) async fn warn_while_unprotected(
    users: Arc<Users>,
    warning: String,
    pd: Option<PdClient>,
) {
    let (mut accounts, mut was_open) = (users.watch(), false);
    accounts.mark_changed();
    while accounts.changed().await.is_ok() {
        let is_open = accounts.borrow_and_update().admits_anonymous();
        if is_open && !was_open {
            tracing::warn!("{warning}");
        }
        pd.iter().for_each(|pd| pd.report_unprotected(is_open));
        was_open = is_open;
    }
}
