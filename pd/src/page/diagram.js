// The overview's picture of the regions and their links. Up to three regions are boxes joined by
// arrows. More regions, and any on a narrow screen, are a matrix, in which no lines cross.

import { address } from "./address.js";
import { badge, make, quiet } from "./dom.js";
import { UNKNOWN, names } from "./format.js";
import { isLate, lagText, linkState, stateWords } from "./links.js";
import { datacenters, regions, witnesses } from "./regions.js";

/** @import { Link, Overview } from "./api.js" */
/** @import { Region } from "./regions.js" */

/** Below this width the arrows have no room for their labels. */
export const narrow = matchMedia("(max-width: 50rem)");
const BOXES_MAX = 3;
/** Above this many regions, a narrow matrix has no room for the words of the states. */
const ROOMY_MAX = 3;
/** The places of the boxes: left, right and below. The route `ab` is the arrow from `a` to `b`. */
const PLACES = ["a", "b", "c"];

/**
 * @param {Link} link
 * @param {Overview} overview
 */
function describe(link, overview) {
  const state = linkState(link, overview);
  let [level, word] = stateWords(state);
  if (level === "ok" && isLate(link, overview)) [level, word] = ["warn", "beyond RPO"];
  if (link.different_slots > 0 && state !== "unknown") [level, word] = ["bad", "data differs"];
  const lag = state === "idle" ? null : lagText(link, overview);
  const label = `${link.from} to ${link.to}: ${word}, lag ${lag ?? "unknown"}`;
  const href = address("replication", { cluster: link.from, peer: link.to });
  return { level, word, lag, attributes: { href, "aria-label": label, title: label } };
}

/** @param {Region} region */
function title({ name, href, isHere }) {
  return [make(href ? "a" : "span", { href, title: name }, name), isHere && quiet(" (here)")];
}

/** @param {Region} region */
function homeLine({ homes }) {
  return homes && make("p", { class: "home", title: `Home of ${homes}` },
    make("span", { class: "tag" }, "Home"), ` ${homes}`);
}

/**
 * @param {Region} region
 * @param {string} [place]
 */
function box(region, place, kind = "region") {
  const { name, state, load, note } = region;
  const attributes = {
    class: `box ${kind}`, role: "group", "aria-label": name, "data-place": place,
    "data-level": state.dataset.level,
  };
  return make("div", attributes,
    make("header", {}, make("h3", {}, ...title(region)), state),
    load && make("p", { class: "quiet" }, load),
    note && make("p", { class: "quiet" }, note),
    homeLine(region));
}

/**
 * @param {Overview} overview
 * @param {Region[]} all
 * @param {Region} [witness] takes the place of a third region
 */
function arrows(overview, all, witness) {
  const place = (/** @type {string} */ name) => PLACES[all.findIndex((it) => it.name === name)];
  const lines = overview.links.map((link) => {
    const { level, word, lag, attributes } = describe(link, overview);
    const route = place(link.from) + place(link.to);
    return make("div", { class: "arrow", "data-route": route, "data-level": level },
      make("a", attributes, badge(level, word), lag && make("b", {}, ` ${lag}`)));
  });
  const votes = ["ac", "bc"].map((route) => witness
    && make("div", { class: "vote", "data-route": route }));
  return make("div", { class: "ring" },
    ...all.map((region, n) => box(region, PLACES[n])),
    witness && box(witness, "c", "witness"), ...lines, ...votes);
}

/**
 * A row for each sender, and a column for each receiver. The key after it names the links that are
 * not live, for a matrix whose cells are too small to.
 * @param {Overview} overview
 */
export function matrix(overview) {
  const all = regions(overview);
  /** @type {Map<string, { level: string, pairs: string[] }>} */
  const states = new Map();
  /** @type {(from: string, to: string) => HTMLElement} */
  const cell = (from, to) => {
    const link = overview.links.find((it) => it.from === from && it.to === to);
    if (!link) return make("td", { class: from === to ? "self" : "quiet" }, from !== to && UNKNOWN);
    const { level, word, lag, attributes } = describe(link, overview);
    states.set(word, { level, pairs: [...(states.get(word)?.pairs ?? []), `${from}→${to}`] });
    return make("td", { "data-level": level }, make("a", attributes,
      make("span", { class: "lag" }, lag ?? UNKNOWN), make("span", { class: "word" }, word)));
  };
  const rows = all.map((region) => make("tr", {},
    make("th", { scope: "row" },
      make("div", {}, make("p", { class: "name" }, ...title(region)), region.state),
      homeLine(region) || make("p", { class: "quiet load" }, region.note ?? region.load)),
    ...all.map((to) => cell(region.name, to.name))));
  const head = all.map(({ name }) =>
    make("th", { scope: "col", title: name }, make("span", {}, name)));
  const kind = all.length > ROOMY_MAX ? "matrix dense" : "matrix";
  return [
    make("table", { class: kind, "aria-label": "Lag and state of each link, from row to column" },
      make("thead", {},
        make("tr", {}, make("th", { scope: "col" }, "From\u00a0↓ to\u00a0→"), ...head)),
      make("tbody", {}, ...rows)),
    make("ul", { class: "key" },
      ...[...states].map(([word, { level, pairs }]) => make("li", {},
        badge(level, `${word}: ${pairs.length}`),
        level !== "ok"
          && make("span", { class: "pairs" }, ` ${names(pairs).replaceAll("`", "")}`))),
      ...all.map(({ name, homes }) => homes && make("li", { class: "homes" },
        make("span", { class: "tag" }, "Home"), ` ${name}: ${homes}`))),
  ];
}

/** @param {Overview} overview */
export function diagram(overview) {
  const [all, voters] = [regions(overview), witnesses(overview)];
  /** @type {HTMLElement[]} */
  let content;
  let hint = "State and lag of each link";
  if (all.length === 1) {
    const parts = datacenters(overview.clusters[0]).map((it) => box(it));
    hint = parts.length > 0 ? "One cluster, with Raft across its datacenters" : "One cluster";
    content = [make("div", { class: "lone" },
      box(all[0]), parts.length > 0 && make("div", { class: "parts" }, ...parts))];
  } else if (all.length <= BOXES_MAX && !narrow.matches) {
    content = [arrows(overview, all, all.length < BOXES_MAX ? voters.shift() : undefined)];
  } else {
    content = matrix(overview);
  }
  return make("section", { id: "diagram", class: "card", "aria-labelledby": "diagram-title" },
    make("header", {},
      make("h2", { id: "diagram-title" }, "Regions"),
      ...voters.map(({ name, state }) =>
        make("p", {}, name === "witness" ? "Witness " : `Witness ${name} `, state)),
      make("p", { class: "quiet" }, hint)),
    ...content);
}
