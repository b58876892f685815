//! This PD's heartbeat to the leading PD, which may be itself. The leader learns from it which
//! standbys are alive, and this PD learns whether it is ready: whether a request that it receives
//! now would be served, by itself or by the leader that it redirects to.

use crate::driver::DriverHandle;
use crate::server::MALFORMED;
use crate::state::Input;
use flotilla_base::clock::ignored_jump;
use flotilla_net::http::Health;
use flotilla_net::tls::{Tls, certificate_seconds_left};
use flotilla_net::transport::{Class, Client, Expect, RpcError, kinds};
use flotilla_topology::api::{Call, PdRequest, PdResponse};
use flotilla_topology::ids::Role;
use futures::TryFutureExt;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(500);
/// A leader that takes longer to answer is stuck, perhaps on its store.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Sends the heartbeats, and keeps the outcome of the last one.
pub(crate) struct Heartbeat {
    driver: DriverHandle,
    tls: Tls,
    /// Whether other PDs can use the same store.
    shared: bool,
    outcome: Mutex<Result<(), String>>,
}

impl Heartbeat {
    pub(crate) fn new(driver: DriverHandle, tls: Tls, shared: bool) -> Arc<Heartbeat> {
        let outcome = Mutex::new(Err("this PD is starting".to_owned()));
        Arc::new(Heartbeat { driver, tls, shared, outcome })
    }

    /// The answer of `/ready`.
    pub(crate) fn readiness(&self) -> Health {
        let reasons: Vec<String> = self.outcome.lock().clone().err().into_iter().collect();
        let details =
            serde_json::json!({ "leads": self.driver.view().is_some(), "reasons": reasons });
        Health::new(reasons.is_empty(), details)
    }

    /// Sends heartbeats for as long as it is polled.
    pub(crate) async fn run(self: Arc<Self>) {
        let (mut view, mut client) = (self.driver.watch(), None);
        loop {
            let leads = self.driver.view().is_some();
            let answer =
                if leads { self.send_to_self().await } else { self.send(&mut client).await };
            *self.outcome.lock() = answer.and_then(|answer| match answer {
                PdResponse::Done => Ok(()),
                PdResponse::Behind { reason } | PdResponse::Refused { reason } => Err(reason),
                _ => Err("the PDs are electing a leader".to_owned()),
            });
            let role_changed = view.wait_for(|view| view.is_some() != leads).map_ok(drop);
            tokio::select! {
                () = tokio::time::sleep(INTERVAL) => {}
                Ok(()) = role_changed => {}
            }
        }
    }

    async fn send_to_self(&self) -> Result<PdResponse, String> {
        let input = Input::OwnHeartbeat {
            name: self.tls.identity().name.clone(),
            certificate_seconds_left: certificate_seconds_left(),
            clock_jump: ignored_jump(),
            shared: self.shared,
        };
        let answer = tokio::time::timeout(TIMEOUT, self.driver.call(input)).await;
        answer
            .ok()
            .flatten()
            .map(|it| it.answer)
            .ok_or_else(|| "this PD is overloaded or waits for its store".to_owned())
    }

    /// `client` is the connection to the leader of the last call.
    async fn send(&self, client: &mut Option<Client>) -> Result<PdResponse, String> {
        let PdResponse::NotLeader { leader: Some(leader) } = self.driver.not_leader() else {
            return Err("no PD is known to lead: check the store".to_owned());
        };
        let me = self.tls.identity();
        client.take_if(|client| client.addr() != leader);
        let expect = Expect { cluster: me.cluster, role: Role::Pd, name: None };
        let client = client.get_or_insert_with(|| Client::new(leader.clone(), &self.tls, expect));
        let mut call = Call::new(PdRequest::PdHeartbeat { name: me.name.clone() });
        call.base.certificate_seconds_left = certificate_seconds_left();
        call.clock_jump = ignored_jump();
        let failed = |error: &dyn std::fmt::Display| format!("the leading PD at {leader}: {error}");
        let payload = serde_json::to_vec(&call).map_err(|error| failed(&error))?;
        match client.call(Class::Control, kinds::PD_CALL, payload.into(), TIMEOUT).await {
            Ok(answer) => serde_json::from_slice(&answer).map_err(|error| failed(&error)),
            // A leader of release 0.1.0 does not know the request, but it is up.
            Err(RpcError::Refused(refused)) if refused.code == MALFORMED => Ok(PdResponse::Done),
            Err(error) => Err(failed(&error.without_address(&leader))),
        }
    }
}
