// Numbers and times as text. An unknown value is a dash, never 0.

/** @typedef {(value: number | null | undefined) => string} Format */

export const UNKNOWN = "–";

/** @param {number} value */
const tenths = (value) => Math.round(value * 10) / 10;

/** @param {number} value */
const short = (value) => String(value < 9.95 ? tenths(value) : Math.round(value));

/**
 * PD rounds the lag in its headline alike, in `duration` of `web/overview.rs`.
 * @type {Format}
 */
export function seconds(value) {
  if (value === null || value === undefined) return UNKNOWN;
  if (value === 0) return "0 ms";
  if (value < 0.00095) return `${Number((value * 1000).toFixed(2))} ms`;
  if (value < 0.9995) return `${short(value * 1000)} ms`;
  if (value < 59.95) return `${tenths(value)} s`;
  if (value < 3570) return `${short(value / 60)} min`;
  if (value < 172800) return `${short(value / 3600)} h`;
  return `${Math.round(value / 86400)} days`;
}

/**
 * The same for a figure that is only good to a second.
 * @type {Format}
 */
export function roughSeconds(value) {
  if (value === null || value === undefined) return UNKNOWN;
  return value < 1 ? "< 1 s" : seconds(Math.round(value));
}

/** @type {Format} */
export const micros = (value) => seconds(typeof value === "number" ? value / 1e6 : value);

/** @type {Format} */
export function bytes(value) {
  if (value === null || value === undefined) return UNKNOWN;
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  const power = value < 1023.5 ? 0 : Math.min(Math.floor(Math.log2(value / 1023.5) / 10) + 1, 5);
  return `${short(value / 1024 ** power)} ${units[power]}`;
}

/** @type {Format} */
export function number(value) {
  if (value === null || value === undefined) return UNKNOWN;
  if (value >= 999500) return `${short(value / 1e6)}M`;
  return value >= 9999.5 ? `${short(value / 1e3)}k` : Number(short(value)).toLocaleString("en");
}

/** @type {(format: Format) => Format} */
export const perSecond = (format) => (value) =>
  value === null || value === undefined ? UNKNOWN : `${format(value)}/s`;

/**
 * @param {number} n
 * @param {string} one
 */
export function count(n, one, many = `${one}s`) {
  return `${n.toLocaleString("en")} ${n === 1 ? one : many}`;
}

/**
 * The time of day in the browser's zone.
 * @param {number} at seconds since 1970
 */
export function timeOfDay(at, withSeconds = true) {
  return new Date(at * 1000).toTimeString().slice(0, withSeconds ? 8 : 5);
}

const DAY = new Intl.DateTimeFormat("en", { month: "short", day: "numeric" });

/**
 * The time of day, after the date unless that is today.
 * @param {number} at seconds since 1970
 */
export function moment(at, withSeconds = true) {
  const date = new Date(at * 1000);
  const isToday = date.toDateString() === new Date().toDateString();
  return `${isToday ? "" : `${DAY.format(date)}, `}${timeOfDay(at, withSeconds)}`;
}

/**
 * Puts the UTC times in a line of PD's into the browser's zone, like all others on the page. The
 * names between its backquotes stay as they are.
 * @param {string} line
 */
export function localTimes(line) {
  return line.replace(/`[^`]*`|\d{4}-\d\d-\d\dT[\d:.]+Z/g, (part) =>
    (part.startsWith("`") ? part : moment(Date.parse(part) / 1000)));
}

/**
 * The order of namespaces: `default`, the numbered databases, and then the others.
 * @param {string} a
 * @param {string} b
 */
export function byName(a, b) {
  return Number(b === "default") - Number(a === "default")
    || a.localeCompare(b, "en", { numeric: true });
}

/**
 * Namespaces as PD lists them, with ranges of databases: `default, 1-15`. The first few of many.
 * @param {string[]} all
 */
export function namespaceNames(all) {
  /** @type {string[][]} */
  const runs = [];
  for (const name of [...all].sort(byName)) {
    const run = runs.at(-1);
    if (run && /^\d+$/.test(name) && String(Number(name) - 1) === run.at(-1)) run.push(name);
    else runs.push([name]);
  }
  const shown = runs.slice(0, 3).map((run) => (run[1] ? `${run[0]}-${run.at(-1)}` : run[0]));
  const more = runs.slice(3).flat().length;
  return shown.join(", ") + (more > 0 ? ` and ${more} more` : "");
}

/**
 * Names in backquotes; the first few of a long list.
 * @param {string[]} all
 */
export function names(all) {
  const shown = all.slice(0, 4).map((name) => `\`${name}\``).join(", ");
  return all.length > 4 ? `${shown} and ${all.length - 4} more` : shown;
}
