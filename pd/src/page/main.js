// Asks PD for its data once a second, and shows the view that the address names.
// There is no framework and no build step.

import { address, currentAddress } from "./address.js";
import { narrow } from "./diagram.js";
import { byId, draw, marked } from "./dom.js";
import { moment, roughSeconds } from "./format.js";
import { Frame, History } from "./history.js";
import { answerRows } from "./summary.js";
import { VIEWS } from "./views.js";

/** @import { ClusterEvent, Overview } from "./api.js" */
/** @import { View } from "./views.js" */

const INTERVAL_MS = 1000;
/** A hidden tab still shows the state in its title. */
const HIDDEN_INTERVAL_MS = 15000;
const DEADLINE_MS = 5000;
/** An hour of history can be a few megabytes. */
const HISTORY_DEADLINE_MS = 30000;
const STALE_AFTER_MS = 5000;
/** While PDs of two versions take turns, the page does not reload more often than this. */
const RELOAD_AFTER_MS = 60000;
const MARKS = { ok: "✓", warn: "▲", bad: "✕", stale: "?" };

const loadedAt = Date.now();
const past = new History();
const ranges = [...byId("ranges").querySelectorAll("input")];

/** @type {Overview | null} */
let overview = null;
/** @type {{ queries: string, list: ClusterEvent[] } | null} */
let events = null;
let route = currentRoute();
/** Whether the view has yet to be drawn for the first time. */
let isEntering = true;
/** @type {[number, number] | null} */
let zoom = null;
let answeredAt = 0;
/** Why the last requests for the overview, the history and the events failed, if they did. */
const failures = { overview: "", history: "", events: "" };
/** The version of the page that PD served. */
let pageVersion = "";

/** An address that names no view shows the overview. */
function currentRoute() {
  const { name: wanted, query } = currentAddress();
  const name = VIEWS.has(wanted) ? wanted : "overview";
  const view = /** @type {View} */ (VIEWS.get(name));
  return { name, query, view, eventQueries: view.eventQueries?.(query) ?? [] };
}

/**
 * @param {string} path
 * @returns {Promise<any>}
 */
async function get(path, deadline = DEADLINE_MS) {
  const signal = AbortSignal.timeout(deadline);
  const answer = await fetch(path, { signal, cache: "no-store" }).catch((error) => {
    throw new Error(error.name === "TimeoutError" ? "the request timed out" : "no connection");
  });
  if (!answer.ok) throw new Error(`HTTP status ${answer.status}`, { cause: answer.status });
  return answer.json();
}

/**
 * @param {string} level
 * @param {string} sentence
 * @param {string[] | null} [command] The arguments of the remedy, if it has any.
 */
function showVerdict(level, sentence, command) {
  const verdict = byId("verdict");
  // Screen readers announce a change of level or of remedy, but not every change of a number.
  const commands = command?.join(" ") ?? "";
  if (verdict.dataset.level !== level || verdict.dataset.commands !== commands) {
    draw(byId("news"), [sentence.replaceAll("`", "")]);
  }
  verdict.dataset.level = level;
  verdict.dataset.commands = commands;
  draw(byId("sentence"), marked(sentence));
}

function showFreshness() {
  const age = Date.now() - answeredAt;
  // A hidden page asks seldom, so there an answer is old only if the next request failed.
  const isLate = age > STALE_AFTER_MS && (failures.overview !== "" || !document.hidden);
  const isStale = overview !== null && isLate;
  document.body.classList.toggle("stale", isStale);
  const freshness = isStale ? `last update ${roughSeconds(age / 1000)} ago` : "live";
  draw(byId("freshness"), [overview ? freshness : "connecting"]);
  const isSilent = isLate && failures.overview !== "";
  // Old advice may be wrong by now.
  const summary = isSilent || route.name !== "overview" ? null : overview?.summary;
  byId("answers").hidden = !summary;
  draw(byId("answers"), summary ? answerRows(summary) : []);
  if (isSilent) {
    const old = overview ? " The data below is stale." : "";
    const sentence = `PD is not responding: ${failures.overview}.${old}`;
    showVerdict("unknown", `${sentence} Nodes serve clients without PD.`);
  } else if (overview) {
    const { level, sentence } = overview.verdict;
    showVerdict(level, sentence, overview.crises[0]?.remedy.command);
  }
  const mark = isStale || !overview ? MARKS.stale : MARKS[overview.verdict.level];
  const name = overview?.clusters[0]?.name;
  document.title = `${mark} ${[name, route.view.title, "Flotilla"].filter(Boolean).join(" · ")}`;
}

function show() {
  showFreshness();
  if (!overview || document.hidden) return;
  if (zoom && past.points && zoom[1] - past.points.step <= past.points.start) zoom = null;
  const { view, query, eventQueries } = route;
  const frame = new Frame(view.hasCharts ? past.points : null, zoom);
  byId("sections").hidden = false;
  draw(byId("cluster"), [overview.clusters[0]?.name]);
  draw(byId("source"), [`Reported by ${overview.pd}. Times are in this browser's time zone.`]);
  byId("unzoom").hidden = zoom === null;
  draw(byId("unzoom"), [zoom && `${moment(zoom[0])} to ${moment(zoom[1])}: reset zoom`]);
  const resolution = frame.step > 1 && "One point per minute";
  draw(byId("resolution"), [failures.history ? `No history: ${failures.history}` : resolution]);
  byId("event-failure").hidden = !failures.events || eventQueries.length === 0;
  draw(byId("event-failure"), [`The events are not up to date: ${failures.events}.`]);
  const list = events?.queries === String(eventQueries) ? events.list : null;
  draw(byId("view"), view.render({ overview, frame, query, events: list }));
  if (isEntering) document.querySelector("[data-target]")?.scrollIntoView();
  isEntering = false;
}

/** Sets up the frame of the page for the address. */
function showRoute() {
  const range = new URLSearchParams(location.search).get("range");
  for (const input of ranges) input.checked = input.defaultChecked;
  for (const input of ranges.filter(({ value }) => value === range)) input.checked = true;
  for (const link of byId("views").querySelectorAll("a")) {
    if (link.hash === address(route.name)) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
  document.body.dataset.view = route.name;
  byId("main").setAttribute("aria-label", route.view.title);
  byId("toolbar").hidden = byId("chart-help").hidden = !route.view.hasCharts;
}

/** A filter keeps the focus and the scroll position. Another view or namespace starts afresh. */
function navigate() {
  const before = route;
  route = currentRoute();
  showRoute();
  if (route.name !== before.name || route.query.name !== before.query.name) {
    isEntering = true;
    byId("view").replaceChildren();
    byId("main").focus({ preventScroll: true });
    scrollTo(0, 0);
  }
  show();
  wakeHistory();
  wakeEvents();
}

async function refreshOverview() {
  /** @type {Overview} */
  const answer = await get("api/v1/overview");
  pageVersion ||= answer.page;
  if (pageVersion !== answer.page && Date.now() - loadedAt > RELOAD_AFTER_MS) location.reload();
  [overview, answeredAt] = [answer, Date.now()];
}

async function refreshHistory() {
  if (document.hidden || !route.view.hasCharts) return;
  const range = Number(ranges.find((input) => input.checked)?.value);
  await past.refresh(range, (path) => get(path, HISTORY_DEADLINE_MS));
}

async function refreshEvents() {
  if (document.hidden) return;
  const { eventQueries } = route;
  /** @type {ClusterEvent[][]} */
  const [first = [], ...others] = await Promise.all(eventQueries.map((query) =>
    get(`api/v1/events?${query}`).catch((error) => {
      // A PD from before the parameter `kind` refuses it, and has no such events.
      if (error.cause === 400 && query.includes("kind=")) return [];
      throw error;
    })));
  // The further queries are for events that may be too old for the first.
  const known = new Set(first.map((event) => JSON.stringify(event)));
  const older = others.flat().filter((event) => !known.has(JSON.stringify(event)));
  events = { queries: String(eventQueries), list: [...first, ...older] };
}

let isShowDue = false;

/** Shows the answers that arrive together in one go. */
function showSoon() {
  if (isShowDue) return;
  isShowDue = true;
  setTimeout(() => {
    isShowDue = false;
    show();
  }, 60);
}

/**
 * Calls `refresh` once per interval, never twice at a time. Returns a function that calls it early.
 * @param {keyof typeof failures} name
 * @param {() => Promise<void>} refresh
 */
function poll(name, refresh) {
  let [wake, isWoken] = [() => {}, false];
  (async () => {
    for (;;) {
      isWoken = false;
      failures[name] = await refresh().then(() => "", (error) => error.message);
      showSoon();
      const interval = document.hidden ? HIDDEN_INTERVAL_MS : INTERVAL_MS;
      if (isWoken) continue;
      await new Promise((resolve) => {
        wake = () => resolve(null);
        setTimeout(wake, interval - (Date.now() % interval));
      });
    }
  })();
  return () => {
    isWoken = true;
    wake();
  };
}

showRoute();
const wakeOverview = poll("overview", refreshOverview);
const wakeHistory = poll("history", refreshHistory);
const wakeEvents = poll("events", refreshEvents);

// Unlike `hashchange`, it also fires between two addresses that differ in the range.
addEventListener("popstate", navigate);
byId("ranges").addEventListener("change", () => {
  zoom = null;
  const range = ranges.find((input) => input.checked)?.value;
  history.replaceState(null, "", `?range=${range}${location.hash}`);
  wakeHistory();
});
document.addEventListener("zoom", (event) => {
  zoom = /** @type {CustomEvent<[number, number] | null>} */ (event).detail;
  showSoon();
});
byId("unzoom").addEventListener("click", () => {
  zoom = null;
  showSoon();
});
byId("view").addEventListener("toggle", showSoon, { capture: true });
narrow.addEventListener("change", showSoon);
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", showSoon);
document.addEventListener("visibilitychange", () => {
  if (document.hidden) return;
  wakeOverview();
  wakeHistory();
  wakeEvents();
});
// An answer that is not drawn yet must not reach the headline before it reaches the cards.
setInterval(() => isShowDue || showFreshness(), INTERVAL_MS);
