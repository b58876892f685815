// Asks PD for its data once a second, and shows it. There is no framework and no build step.

import { clusterCards } from "./clusters.js";
import { byId, draw, marked } from "./dom.js";
import { failoverCards } from "./failover.js";
import { moment, roughSeconds } from "./format.js";
import { groupTables } from "./groups.js";
import { Frame, History } from "./history.js";
import { linkCards } from "./links.js";
import { conflictViews, eventRows } from "./logs.js";
import { stakeCards } from "./stakes.js";
import { answerRows, problemList } from "./summary.js";

/** @import { ClusterEvent, Overview } from "./api.js" */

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
/** @type {ClusterEvent[]} */
let events = [];
/** @type {[number, number] | null} */
let zoom = null;
let answeredAt = 0;
/** Why the last requests for the overview and for the history failed, if they did. */
const failures = { overview: "", history: "" };
/** The version of the page that PD served. */
let pageVersion = "";

/**
 * @param {string} path
 * @returns {Promise<any>}
 */
async function get(path, deadline = DEADLINE_MS) {
  const signal = AbortSignal.timeout(deadline);
  const answer = await fetch(path, { signal, cache: "no-store" }).catch((error) => {
    throw new Error(error.name === "TimeoutError" ? "the request timed out" : "no connection");
  });
  if (!answer.ok) throw new Error(`HTTP status ${answer.status}`);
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
  const summary = isSilent ? null : overview?.summary;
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
  document.title = [mark, name, name && "·", "Flotilla"].filter(Boolean).join(" ");
}

function show() {
  showFreshness();
  if (!overview || document.hidden) return;
  if (zoom && past.points && zoom[1] - past.points.step <= past.points.start) zoom = null;
  const frame = new Frame(past.points, zoom);
  byId("sections").hidden = false;
  draw(byId("cluster"), [overview.clusters[0]?.name]);
  draw(byId("source"), [`Reported by ${overview.pd}. Times are in this browser's time zone.`]);
  byId("stakes-section").hidden = overview.stakes.length === 0;
  draw(byId("stakes"), stakeCards(overview));
  const problems = problemList(overview);
  byId("problems").hidden = problems === null;
  draw(byId("problems-title"), [problems?.title]);
  draw(byId("problem-list"), problems?.content ?? []);
  const failover = failoverCards(overview);
  byId("failover-section").hidden = failover.length === 0;
  draw(byId("failover"), failover);
  byId("unzoom").hidden = zoom === null;
  draw(byId("unzoom"), [zoom && `${moment(zoom[0])} to ${moment(zoom[1])}: reset zoom`]);
  const resolution = frame.step > 1 && "One point per minute";
  draw(byId("resolution"), [failures.history ? `No history: ${failures.history}` : resolution]);
  byId("links-section").hidden = overview.links.length === 0;
  draw(byId("links"), linkCards(overview, frame));
  draw(byId("clusters"), clusterCards(overview, frame));
  draw(byId("events"), eventRows(events));
  byId("conflicts-section").hidden = overview.clusters.length < 2;
  draw(byId("conflicts"), conflictViews(frame));
  const open = [...byId("groups").querySelectorAll("details")].map((details) => details.open);
  draw(byId("groups"), groupTables(overview.clusters, open));
}

async function refreshOverview() {
  /** @type {Overview} */
  const answer = await get("api/v1/overview");
  pageVersion ||= answer.page;
  if (pageVersion !== answer.page && Date.now() - loadedAt > RELOAD_AFTER_MS) location.reload();
  [overview, answeredAt] = [answer, Date.now()];
}

async function refreshHistory() {
  if (document.hidden) return;
  const range = Number(ranges.find((input) => input.checked)?.value);
  await past.refresh(range, (path) => get(path, HISTORY_DEADLINE_MS));
  events = await get("api/v1/events");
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

const wantedRange = new URLSearchParams(location.search).get("range");
for (const input of ranges.filter(({ value }) => value === wantedRange)) input.checked = true;
const wakeOverview = poll("overview", refreshOverview);
const wakeHistory = poll("history", refreshHistory);

byId("ranges").addEventListener("change", () => {
  zoom = null;
  history.replaceState(null, "", `?range=${ranges.find((input) => input.checked)?.value}`);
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
byId("groups").addEventListener("toggle", showSoon, { capture: true });
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", showSoon);
document.addEventListener("visibilitychange", () => {
  if (document.hidden) return;
  wakeOverview();
  wakeHistory();
});
// An answer that is not drawn yet must not reach the headline before it reaches the cards.
setInterval(() => isShowDue || showFreshness(), INTERVAL_MS);
