//! Sends a request to the leader of a group, and reads its answer.

use super::LeaderSearch;
use bytes::Bytes;
use flotilla_base::codec::WireValue;
use flotilla_group::messages::sync::{Answer, LeaderIs};
use std::collections::BTreeMap;

/// Why a call to one node has no result.
#[derive(Debug, thiserror::Error)]
pub enum CallError<E> {
    /// The RPC failed. Another node may answer, but the request may also have taken effect.
    #[error("{0}")]
    Rpc(E),
    /// The node does not lead the group.
    #[error("it is not the leader")]
    NotLeader(LeaderIs),
    /// The group refused the request, or its answer is unreadable. No other node will do better.
    #[error("{0}")]
    Refused(String),
}

/// Reads the response to an RPC that returns an [`Answer`].
pub fn read_answer<T: WireValue, E>(response: Result<Bytes, E>) -> Result<T, CallError<E>> {
    match Answer::decode(&response.map_err(CallError::Rpc)?) {
        Ok(Answer::Done(result)) => Ok(result),
        Ok(Answer::NotLeader(leader)) => Err(CallError::NotLeader(leader)),
        Ok(Answer::Refused { reason }) => Err(CallError::Refused(reason)),
        Err(error) => Err(CallError::Refused(format!("unreadable answer: {error}"))),
    }
}

/// Makes one pass over the candidates, and follows their redirects. `send` calls the named node,
/// also after an unknown outcome at another one, so the request must be safe to repeat.
///
/// The error has the group's refusal, or else the reason of each node.
pub async fn ask_leader<T: WireValue, F: Future<Output = anyhow::Result<Bytes>>>(
    candidates: &[String],
    mut send: impl FnMut(String) -> F,
) -> anyhow::Result<T> {
    anyhow::ensure!(!candidates.is_empty(), "it has no live replica");
    let (mut search, mut reasons) = (LeaderSearch::default(), BTreeMap::new());
    let mut unreachable = Vec::new();
    // Enough for each candidate and the leader that it names.
    for _ in 0..2 * candidates.len() {
        let Some(node) = search.target(candidates) else { break };
        let error = match read_answer(send(node.clone()).await) {
            Ok(result) => return Ok(result),
            Err(error) => error,
        };
        let reason = format!("{node}: {error}");
        match error {
            CallError::Rpc(_) => {
                search.failed(&node, candidates);
                unreachable.push(node.clone());
            }
            CallError::NotLeader(leader) => {
                // Each call of a leader that hangs would take its whole deadline.
                let named = leader.node.filter(|named| !unreachable.contains(named));
                search.redirected(&node, named, leader.term, candidates)
            }
            CallError::Refused(_) => anyhow::bail!(reason),
        }
        reasons.insert(node, reason);
        if search.is_exhausted(candidates) {
            break;
        }
    }
    anyhow::bail!(Vec::from_iter(reasons.into_values()).join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn redirect(leader: Option<&str>) -> anyhow::Result<Answer<()>> {
        Ok(Answer::NotLeader(LeaderIs { node: leader.map(str::to_owned), term: 1 }))
    }

    /// Asks a group on n1, n2 and n3. Returns the nodes that were called, and the error.
    async fn ask(answer: fn(&str) -> anyhow::Result<Answer<()>>) -> (String, Option<String>) {
        let (nodes, mut called) = (["n1", "n2", "n3"].map(String::from), Vec::new());
        let send = |node: String| {
            let response = answer(&node).map(|answer| answer.encode());
            called.push(node);
            std::future::ready(response)
        };
        let result: anyhow::Result<()> = ask_leader(&nodes, send).await;
        (called.join(" "), result.err().map(|error| error.to_string()))
    }

    #[tokio::test]
    async fn redirects_are_followed_but_not_for_ever() {
        let found =
            ask(|node| if node == "n3" { Ok(Answer::Done(())) } else { redirect(Some("n3")) });
        assert_eq!(found.await, ("n1 n3".to_owned(), None));
        let (called, error) =
            ask(|node| redirect(Some(if node == "n1" { "n2" } else { "n1" }))).await;
        assert_eq!(called, "n1 n2 n1 n2 n1 n2");
        assert!(error.is_some());
    }

    #[tokio::test]
    async fn no_redirect_leads_back_to_a_node_that_did_not_answer() {
        let (called, _) = ask(|node| match node {
            "n1" => anyhow::bail!("timed out"),
            _ => redirect(Some("n1")),
        })
        .await;
        assert_eq!(called, "n1 n2 n3");
    }

    #[tokio::test]
    async fn a_refusal_is_not_reported_as_a_missing_leader() {
        let (called, error) = ask(|_| Ok(Answer::Refused { reason: "not synced".into() })).await;
        assert_eq!((&*called, error.as_deref()), ("n1", Some("n1: not synced")));

        let (_, error) = ask(|node| match node {
            "n1" => anyhow::bail!("refused: wrong role"),
            _ => redirect(None),
        })
        .await;
        let reasons = "n1: refused: wrong role; n2: it is not the leader; n3: it is not the leader";
        assert_eq!(error.unwrap(), reasons);
    }
}
