// The three answers that lead the page, and the problems behind them. PD decides both.

import { make, marked } from "./dom.js";
import { count, moment } from "./format.js";

/** @import { Overview, Statement, Summary } from "./api.js" */

/** Lines beyond these are folded away, so that they do not push the charts off the screen. */
const LINES_SHOWN = 3;
const UTC_TIME = /\d{4}-\d\d-\d\dT[\d:.]+Z/g;

/**
 * Times are put into the browser's zone, like all others on the page. Names stay as they are.
 * @param {string} label
 * @param {Statement} statement
 */
function answer(label, { level, text }) {
  const local = (/** @type {string} */ time) => moment(Date.parse(time) / 1000);
  const parts = marked(text).map((part) =>
    (typeof part === "string" ? part.replace(UTC_TIME, local) : part));
  return make("div", { "data-level": level },
    make("dt", {}, label), make("dd", {}, make("span", {}, ...parts)));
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
 */
function fold(id, title, lines) {
  return make("details", { id, hidden: lines.length === 0 },
    make("summary", {}, title), list(lines));
}

/**
 * Problems with a cause of their own come first. Those that follow from a crisis are folded, with
 * the further crises, which all have the same remedy. Null if there is nothing to list.
 * @param {Overview} overview
 */
export function problemList({ clusters, crises, summary, verdict }) {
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
  const lines = [...problems, ...notes];
  if (lines.length + consequent.length === 0) return null;
  const more = lines.slice(LINES_SHOWN);
  const follow = count(consequent.length, "problem follows", "problems follow");
  return {
    title: problems.length + consequent.length > 0 ? "Problems" : "Notes",
    content: [
      list(lines.slice(0, LINES_SHOWN)),
      fold("more-problems", `${more.length} more`, more),
      fold("consequences", `${follow} from the state of the regions`, consequent),
    ],
  };
}
