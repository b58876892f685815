// The cards that say what the loss of each region would cost now.

import { make, marked } from "./dom.js";
import { automatic } from "./failover.js";
import { count, moment, namespaceNames, roughSeconds, seconds } from "./format.js";

/** @import { ClusterStake, DatacenterStake, Overview } from "./api.js" */

/** @typedef {{ title: string, answer: string, lines: (string | false)[] }} Card */

/** @param {string[]} namespaces */
const names = (namespaces) => `\`${namespaceNames(namespaces)}\``;

/**
 * What would become of the namespaces whose home a cluster is.
 * @param {ClusterStake} stake
 * @param {Overview} overview
 */
function homeSentences({ homes, failover }, overview) {
  const states = automatic(overview).filter(({ namespace }) => homes.includes(namespace));
  const ready = states.filter((one) => !one.obstacle).map((one) => one.namespace);
  const blocked = states.filter((one) => one.obstacle).map((one) => one.namespace);
  const manual = homes.filter((name) => !ready.includes(name) && !blocked.includes(name));
  // In a crisis the headline names the only remedy.
  const until = overview.crises.length > 0 ? "" : `: no writes until ${failover}`;
  return [
    manual.length > 0 && `Home of ${names(manual)}${until}.`,
    ready.length > 0 && `Home of ${names(ready)}, which would fail over automatically.`,
    blocked.length > 0 && `Home of ${names(blocked)}, which could not fail over now.`,
  ].filter(Boolean).join(" ");
}

/**
 * @param {ClusterStake} stake
 * @param {Overview} overview
 * @returns {Card}
 */
function clusterCard(stake, overview) {
  const { now_ms: now, rpo_seconds: rpo } = overview;
  const { name, survivor, safe_time_ms: safe, lost_seconds: lost, unsynced } = stake;
  const safeTime = safe === null ? "" : moment(safe / 1000);
  const age = safe === null ? "" : `${roughSeconds((now - safe) / 1000)} ago`;
  const homeLine = homeSentences(stake, overview);
  const waitLine = stake.waiting.length > 0
    && `Writes to ${names(stake.waiting)} are acknowledged once two regions have them.`;
  if (stake.outdated) {
    const lines = ["The other clusters receive none of its writes."];
    return { title: `${name} ${stake.outdated}`, answer: "Its copy is out of date", lines };
  }
  if (!stake.responds) {
    const title = `${name} does not answer. If it is lost`;
    if (stake.all_wait) {
      return { title, answer: "No synced writes at stake", lines: [waitLine, homeLine] };
    }
    return {
      title,
      answer: safe === null ? "The loss is unknown" : `Writes after ${safeTime} at stake`,
      lines: [
        safe === null
          ? "No other cluster reports a safe time for it."
          : `Safe time: ${survivor} has everything that it acknowledged until then, ${age}.`,
        waitLine,
        homeLine,
      ],
    };
  }
  const title = `If ${name} is lost now`;
  if (!stake.replicated) {
    return { title, answer: "All its data at stake", lines: ["No other cluster receives it."] };
  }
  if (stake.last_copy && !lost) {
    const lines = ["No other cluster is known to have all its data now.", homeLine];
    return { title, answer: "The last reachable copy at stake", lines };
  }
  let answer = `${seconds(lost)} of writes at stake`;
  if (lost === null) answer = "The loss is unknown";
  if (lost === 0) answer = `No ${unsynced.length ? "synced " : ""}writes at stake`;
  const objective = rpo !== null && lost !== null
    && `${lost > rpo ? "Beyond" : "Within"} the RPO of ${seconds(rpo)}.`;
  return {
    title,
    answer,
    lines: [
      objective,
      waitLine,
      stake.last_copy && "It has the last reachable copy.",
      // Without its age, which may exceed the RPO while the lag does not.
      safe !== null && `Safe time: ${survivor} has everything up to at least ${safeTime}. `
        + "This guarantee trails the data by a few seconds.",
      unsynced.length > 0 && `Not synced, and so lost entirely: ${names(unsynced)}.`,
      homeLine,
    ],
  };
}

/**
 * @param {DatacenterStake} stake
 * @param {Overview} overview
 * @returns {Card}
 */
function datacenterCard(stake, { clusters }) {
  const { groups, groups_without_quorum: stopped, groups_losing_writes: losing } = stake;
  const name = clusters.length > 1 ? `${stake.name} (${stake.cluster})` : stake.name;
  const share = (/** @type {number} */ part) => `${part} of ${count(groups, "group")}`;
  return {
    title: stake.responds ? `If ${name} is lost now` : `${name} is down`,
    answer: stopped ? `Writes stop in ${share(stopped)}` : "No writes at stake",
    lines: [
      stopped === 0 && "Every group keeps a majority elsewhere, and keeps serving.",
      losing > 0 && `It holds the majority of ${share(losing)}, which may lose writes.`,
      stopped > losing && "Too few replicas are up elsewhere. Start the nodes that are down.",
    ],
  };
}

/** @param {Overview} overview */
export function stakeCards(overview) {
  return overview.stakes.map((stake) => {
    const { title, answer, lines } = stake.kind === "cluster"
      ? clusterCard(stake, overview)
      : datacenterCard(stake, overview);
    return make("article", { class: "card stake", "data-level": stake.level },
      make("h3", {}, title),
      make("p", { class: "answer" }, answer),
      ...lines.map((line) => line && make("p", {}, ...marked(line))));
  });
}
