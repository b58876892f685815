//! Tokens in the histories with a home. Each acknowledged write gets one, and the groups that are
//! neither fenced nor rejoining answer it with the real rules.
//! * `token_arrived`: a group that accepts a token has its write.
//! * `token_lost`: a group refuses no token of a cluster that has been live since. Once it is
//!   reconciled, it refuses that of a fenced cluster only if the write is absent, or reached no
//!   survivor with all that the token covers. In the end no token is pending.
//!
//! A token may be refused although its write is there once its cluster has rejoined or was
//! restored, and if the group knows the history of a fenced cluster only from the other survivors.

use super::group::SimGroup;
use super::homes::CLUSTERS;
use super::world::{Broken, Step, World};
use bytes::Bytes;
use flotilla_group::messages::marks::{Arrival, ArrivalRequest};
use flotilla_group::messages::split::SplitGate;
use flotilla_group::messages::token::WriteMark;
use flotilla_group::sync::{cursor, live_set, receipts, rollback_detection};
use flotilla_model::view::{Overlay, View};
use flotilla_model::{decode_element, keys};
use flotilla_topology::ids::Origin;
use flotilla_topology::stamp::{Hlc, Stamp};

const READABLE: &str = "rows of the simulation are readable";

#[derive(Debug, Clone)]
struct Token {
    /// The index of the issuing cluster.
    issuer: usize,
    /// The incarnations of all clusters when it was issued.
    origins: [Origin; CLUSTERS],
    mark: WriteMark,
    /// The length of the issuing group's log by then.
    log: u64,
    key: &'static str,
    /// A row that only its write has.
    row: Bytes,
}

/// The tokens of a history.
#[derive(Default)]
pub(super) struct Tokens {
    issued: Vec<Token>,
    /// The number of checks so far.
    turn: usize,
    /// The cluster that was being fenced or was rejoining at the last check.
    moving: Option<usize>,
}

/// The timestamp of the value in an element row.
pub(super) fn written_at(value: &Bytes) -> Option<Stamp> {
    Some(decode_element(value).expect(READABLE).register?.stamp)
}

fn history_id(group: &SimGroup) -> Hlc {
    let row = keys::single(keys::HISTORY);
    let id = group.state.rows.get(&row).map(|value| rollback_detection::id_in_row(&row, value));
    id.transpose().expect(READABLE).flatten().unwrap_or(Hlc::ZERO)
}

impl World {
    /// Issues the token that a client gets straight after the write of a row.
    pub(super) fn issue_token(&mut self, at: (usize, usize), key: &'static str, row: Bytes) {
        let group = &self.clusters[at.0][at.1];
        let is_rejoining = self.mesh.moving() == Some(at.0) && self.mesh.live().contains(&at.0);
        let Some(stamp) = group.state.rows.get(&row).and_then(written_at) else { return };
        if is_rejoining || group.gate == SplitGate::Staged {
            return;
        }
        let (context, history) = (&group.context, history_id(group));
        let mark =
            WriteMark { group: context.group, slots: context.slots, history, written: stamp.hlc };
        let origins = std::array::from_fn(|cluster| self.clusters[cluster][0].context.origin);
        let token = Token { issuer: at.0, origins, mark, log: group.log.len() as u64, key, row };
        self.homes().tokens.issued.push(token);
    }

    /// Checks the latest token and one other, and all once a fence or a rejoin has completed.
    pub(super) fn check_tokens(&mut self) -> Step {
        let moving = self.mesh.moving();
        let tokens = &mut self.homes().tokens;
        let has_completed =
            std::mem::replace(&mut tokens.moving, moving).is_some() && moving.is_none();
        tokens.turn += 1;
        let (turn, count, settled) = (tokens.turn, tokens.issued.len(), self.settled());
        for (index, token) in self.tokens().iter().enumerate() {
            if has_completed {
                settled
                    .iter()
                    .try_for_each(|cluster| self.present_token(token, *cluster).map(drop))?;
            } else if index == turn / CLUSTERS % count || index + 1 == count {
                self.present_token(token, settled[turn % settled.len()])?;
            }
        }
        Ok(())
    }

    /// Once everything has arrived, every cluster accepts or refuses every token.
    pub(super) fn check_tokens_settled(&self) -> Step {
        for (token, cluster) in
            self.tokens().iter().flat_map(|it| (0..CLUSTERS).map(move |at| (it, at)))
        {
            if self.present_token(token, cluster)? == Arrival::Pending {
                let what = format!("cluster {cluster} never answers {token:?}");
                return Err(Broken { invariant: "stuck", what });
            }
        }
        Ok(())
    }

    fn tokens(&self) -> &[Token] {
        self.homes.as_ref().map_or(&[], |homes| &homes.tokens.issued)
    }

    /// Asks the group that has the slot of a token's write, and checks its answer.
    fn present_token(&self, token: &Token, cluster: usize) -> Step<Arrival> {
        let at = self.place(cluster, token.key);
        let group = &self.clusters[at.0][at.1];
        if group.gate == SplitGate::Staged {
            return Ok(Arrival::Pending);
        }
        let (context, rows, meta) = (&group.context, &group.state.rows, &group.state.meta);
        let (origin, mark) = (token.origins[token.issuer], token.mark);
        let request =
            ArrivalRequest { group: context.group, origin, mark, any_history: false, wait: false };
        let mut overlay = Overlay::new();
        let (view, clocks) = (View::new(rows, &mut overlay), (meta.own.hlc, meta.clock));
        let answer = receipts::answer(&view, context, clocks, &request, true).expect(READABLE);
        let invariant = match answer {
            Arrival::Arrived if !rows.contains_key(&token.row) => "token_arrived",
            Arrival::Lost if self.must_not_refuse(token, at) => "token_lost",
            _ => return Ok(answer),
        };
        let cursors = cursor::read_all(rows).expect(READABLE);
        Err(Broken {
            invariant,
            what: format!("{at:?} answers {answer:?} to {token:?}: {cursors:?}"),
        })
    }

    fn must_not_refuse(&self, token: &Token, at: (usize, usize)) -> bool {
        let is_same = |it: usize| self.clusters[it][0].context.origin == token.origins[it];
        // Children vouch for their parent by its history id, which every real group has.
        let is_current =
            self.clusters[token.issuer].iter().any(|it| it.context.group == token.mark.group);
        let has_ended = !is_same(token.issuer) || self.has_lost(token.origins[token.issuer]);
        if has_ended || (!is_current && token.mark.history == Hlc::ZERO) {
            return false;
        }
        let (settled, group) = (self.settled(), &self.clusters[at.0][at.1]);
        if settled.contains(&token.issuer) {
            return true;
        }
        let (slots, source) =
            (group.context.slots, (token.origins[token.issuer], token.mark.group));
        let covered = slots.common(&token.mark.slots).expect("both have the write's slot");
        let position = |group: &SimGroup| {
            let cursors = cursor::read_all(&group.state.rows).expect(READABLE);
            cursors.get(&source).map_or(0, |cursor| cursor.position.index)
        };
        let has_received = |survivor: usize| {
            let mut groups = self.clusters[survivor].iter();
            groups.all(|it| !it.context.slots.intersects(&covered) || position(it) >= token.log)
        };
        // A survivor's watermark holds only for a history that this group has followed itself.
        let is_followed = |earlier: &Token| {
            (earlier.origins[earlier.issuer], earlier.mark.group) == source
                && earlier.mark.history == token.mark.history
                && position(group) >= earlier.log
        };
        is_same(at.0)
            && group.state.rows.contains_key(&token.row)
            && live_set::is_reconciled(&group.state.rows, slots).expect(READABLE)
            && settled.into_iter().any(|survivor| is_same(survivor) && has_received(survivor))
            && (token.mark.history == Hlc::ZERO || self.tokens().iter().any(is_followed))
    }
}
