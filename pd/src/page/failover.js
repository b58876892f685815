// The cards of automatic failover: the lease, the voters, and whether a failover could happen now.

import { badge, fact, make, marked, quiet, table } from "./dom.js";
import { count, namespaceNames, seconds } from "./format.js";

/** @import { Automatic, Overview, Voter } from "./api.js" */

/** @typedef {Automatic & { formerHome?: string }} State with the old home, until it has rejoined */

/**
 * The namespaces with automatic failover.
 * @param {Overview} overview
 */
export function automatic({ failover }) {
  return failover?.namespaces.filter((one) => one.automatic) ?? [];
}

/** @param {Voter} voter */
export function vote({ reachable, voting, refusal }) {
  if (refusal) return badge("bad", "cannot vote");
  if (voting) return badge("ok", "votes");
  return reachable ? badge("warn", "does not vote yet") : badge("bad", "unreachable");
}

/** @param {State} state */
function headline({ leased, refusing, obstacle, formerHome }) {
  if (!leased) return badge("bad", "The home has no lease");
  if (refusing) return badge("bad", "Writes are refused: no region confirms them");
  if (formerHome) return badge(obstacle ? "warn" : "ok", `Took over from ${formerHome}`);
  return obstacle ? badge("warn", "Could not fail over now") : badge("ok", "Could fail over now");
}

/** @param {Automatic} state */
function loss({ wait_regions: waits, alone, strict, alone_after_ms: after, max_loss_ms: limit }) {
  if (waits === 0) return fact("Loss limit", seconds(limit / 1000), "of recent writes");
  const limitNow = alone ? "suspended" : "0 writes";
  const note = alone ? "the home writes alone now" : `replies wait for ${count(waits, "region")}`;
  const timed = after ? `alone after ${seconds(after / 1000)}: ${note}` : note;
  return fact("Loss limit", limitNow, strict ? `strict: ${note}` : timed, alone);
}

/**
 * @param {string[]} namespaces
 * @param {State} state
 */
function card(namespaces, state) {
  const { home, leased, obstacle, standbys, voters } = state;
  const voting = voters.filter((voter) => voter.voting).length;
  const needed = Math.floor(voters.length / 2) + 1;
  const why = state.formerHome ? "Another failover is not possible yet" : "Why not";
  const role = (/** @type {Voter} */ { name, witness }) => {
    if (witness) return "witness";
    if (name === home) return "home";
    const standby = standbys.find((one) => one.name === name);
    if (!standby) return "cluster";
    return marked(standby.obstacle ? `standby: ${standby.obstacle}` : "standby, could take over");
  };
  return make("article", { class: "card" },
    make("header", {},
      make("h3", {}, make("code", {}, namespaceNames(namespaces)), quiet(` home ${home}`)),
      headline(state)),
    obstacle && make("p", { class: "quiet" }, ...marked(`${why}: ${obstacle}.`)),
    make("dl", { class: "facts" },
      fact("Lease", leased ? "held" : "not held", !leased && "writes may have stopped", !leased),
      fact("Votes", `${voting} of ${voters.length}`, `${needed} needed`, voting < needed),
      loss(state)),
    table(`Voters of ${namespaces[0]}`, ["Voter", "Vote", "Role"],
      voters.map((voter) => [voter.name, vote(voter), role(voter)])));
}

/**
 * Namespaces in the same state, such as the 16 databases, share a card.
 * @param {Overview} overview
 */
export function failoverCards(overview) {
  /** @type {Map<string, State[]>} */
  const alike = new Map();
  const own = overview.clusters.find(({ here }) => here)?.name;
  for (const one of automatic(overview)) {
    // Only a voter knows of the lease. The cluster's problems say that it is not one.
    if (own && !one.voters.some(({ name }) => name === own)) continue;
    const takeover = overview.summary?.takeovers.find(({ namespace, to }) =>
      namespace === one.namespace && to === one.home);
    const state = { ...one, formerHome: takeover?.from };
    const key = JSON.stringify({ ...state, namespace: "", version: 0, settled: true });
    alike.set(key, [...(alike.get(key) ?? []), state]);
  }
  return [...alike.values()].map((all) => card(all.map((one) => one.namespace), all[0]));
}
