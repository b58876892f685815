// The three answers that lead the overview, and the problems behind them. PD decides both.

import { address } from "./address.js";
import { badge, make, marked } from "./dom.js";
import { count, localTimes } from "./format.js";

/** @import { Overview, Statement, Summary } from "./api.js" */

/** Lines beyond these are folded away, so that they do not push the events off the screen. */
const LINES_SHOWN = 5;
const LINES_ON_OVERVIEW = 2;

/**
 * @param {string} label
 * @param {Statement} statement
 */
function answer(label, { level, text }) {
  return make("div", { "data-level": level },
    make("dt", {}, label), make("dd", {}, make("span", {}, ...marked(localTimes(text)))));
}

/** @param {Summary} summary */
export function answerRows({ writes, loss, next }) {
  return [answer("Writes", writes), answer("Data loss", loss), answer("Next step", next)];
}

/** @param {string[]} lines */
function list(lines) {
  return make("ul", {}, ...lines.map((line) => make("li", {}, ...marked(line))));
}

/**
 * An empty fold keeps its place, so that the one that the reader has opened stays open.
 * @param {string} id
 * @param {string} title
 * @param {string[]} lines
 * @param {boolean} open
 */
function fold(id, title, lines, open) {
  return make("details", { id, open, hidden: lines.length === 0 },
    make("summary", {}, title), list(lines));
}

/**
 * Tells the problems with a cause of their own from those that follow from a crisis. Further crises
 * count as the latter, since they all have the same remedy.
 * @param {Overview} overview
 */
function findings({ clusters, crises, summary, verdict }) {
  const consequent = crises.map(({ text }) => text).filter((text) => text !== verdict.sentence);
  // Without the answers, nothing else would name the remedy.
  /** @type {string[]} */
  const problems = summary ? [] : consequent.splice(0);
  const indexes = new Map(Object.entries(summary?.consequences ?? {}));
  /** @type {string[]} */
  const notes = [];
  for (const { name, status, error } of clusters) {
    if (!status || error) continue;
    const prefix = clusters.length > 1 ? `${name}: ` : "";
    status.problems.forEach((line, n) =>
      (indexes.get(name)?.includes(n) ? consequent : problems).push(prefix + line));
    notes.push(...(status.health?.notices ?? []).map((line) => `${prefix}note: ${line}`));
  }
  return { problems, notes, consequent };
}

/** @param {string[]} consequent */
const follow = ({ length }) =>
  `${count(length, "problem follows", "problems follow")} from the state of the regions`;

/**
 * Null if there is nothing to list.
 * @param {Overview} overview
 * @param {boolean} isUnfolded
 */
export function problemList(overview, isUnfolded) {
  const { problems, notes, consequent } = findings(overview);
  const lines = [...problems, ...notes];
  if (lines.length + consequent.length === 0) return null;
  const more = lines.slice(LINES_SHOWN);
  return {
    title: problems.length + consequent.length > 0 ? "Problems" : "Notes",
    content: [
      list(lines.slice(0, LINES_SHOWN)),
      fold("more-problems", `${more.length} more`, more, isUnfolded),
      fold("consequences", follow(consequent), consequent, isUnfolded),
    ],
  };
}

/**
 * The overview's card: the counts, the first lines, and a link to all.
 * @param {Overview} overview
 */
export function problemDigest(overview) {
  const { problems, notes, consequent } = findings(overview);
  const total = problems.length + consequent.length;
  const counts = [total > 0 && count(total, "problem"), notes[0] && count(notes.length, "note")];
  const title = counts.filter(Boolean).join(", ");
  const lines = [...problems, ...(consequent[0] ? [`${follow(consequent)}.`] : []), ...notes];
  // The verdict also covers what no cluster lists, such as a lag beyond the RPO.
  const none = overview.verdict.level === "ok"
    ? badge("ok", "No problems") : badge("info", "No further problems");
  return make("section", { id: "digest", class: "card digest", "aria-label": "Problems and notes" },
    make("header", {},
      make("h2", {}, title ? badge(total > 0 ? "warn" : "info", title) : none),
      title && make("a", { href: address("events", { problems: "all" }) }, "Full list")),
    make("ul", {}, ...lines.slice(0, LINES_ON_OVERVIEW).map((line) =>
      make("li", { class: "clamped" }, ...marked(line)))));
}
