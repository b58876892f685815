// The page's copy of PD's history. It is loaded once, and then extended by its newest points.

/** @import { Points, Series, Values } from "./api.js" */

/** Each request repeats this many points, because samples of other clusters arrive late. */
const OVERLAP_POINTS = 8;

/** @param {{ cluster: string, name: string, label?: string }} series */
const keyOf = ({ cluster, name, label }) => JSON.stringify([cluster, name, label ?? null]);

/**
 * The points of `old`, moved on to the end of `tail`. Null if there would be a hole.
 * @param {Points} old
 * @param {Points} tail
 * @returns {Points | null}
 */
function extended(old, tail) {
  const hasFilledGap = Object.entries(tail.recorded_until).some(([cluster, until]) => {
    const before = old.recorded_until[cluster] ?? 0;
    return until !== before && before + 1 < tail.start;
  });
  const start = old.start + tail.end - old.end;
  if (hasFilledGap || tail.end < old.end || tail.start > old.end || tail.start < start) return null;
  const [kept, added] = [(tail.start - start) / old.step, (tail.end - tail.start) / old.step + 1];
  const dropped = (start - old.start) / old.step;
  const [before, after] = [old, tail].map(({ series }) =>
    new Map(series.map((one) => [keyOf(one), one])));
  const series = [...new Map([...before, ...after])].map(([key, one]) => ({
    ...one,
    values: [
      ...(before.get(key)?.values.slice(dropped, dropped + kept) ?? Array(kept).fill(null)),
      ...(after.get(key)?.values ?? Array(added).fill(null)),
    ],
  }));
  return { ...tail, start, series: series.filter(({ values }) => values.some((v) => v !== null)) };
}

export class History {
  /** @type {Points | null} */
  points = null;
  #range = 0;
  #loadedAt = 0;

  /**
   * @param {number} range seconds
   * @param {(path: string) => Promise<Points>} get
   */
  async refresh(range, get) {
    const old = this.#range === range ? this.points : null;
    const askedAt = Date.now();
    let points = null;
    if (old) {
      const passed = Math.max(0, Math.ceil((askedAt - this.#loadedAt) / 1000));
      const tail = Math.min(passed + OVERLAP_POINTS * old.step, range);
      points = extended(old, await get(`api/v1/history?range=${tail}&step=${old.step}`));
    }
    this.points = points ?? (await get(`api/v1/history?range=${range}`));
    [this.#range, this.#loadedAt] = [range, askedAt];
  }
}

/**
 * The time of the oldest value of any series. It leaves the two points that a chart needs.
 * @param {Points} points
 */
function recordedSince({ start, end, step, series }) {
  const firsts = series.map(({ values }) => values.findIndex((value) => value !== null));
  return Math.min(end - step, ...firsts.filter((n) => n >= 0).map((n) => start + n * step));
}

/** The points that the charts show: those since the oldest value, or a zoomed interval. */
export class Frame {
  /** @type {number[]} */
  times = [];
  /** @type {Map<string, Series>} */
  #series = new Map();

  /**
   * @param {Points | null} points
   * @param {[number, number] | null} zoom
   */
  constructor(points, zoom) {
    this.step = points?.step ?? 1;
    if (!points) return;
    const [from, to] = zoom ?? [recordedSince(points), points.end];
    const first = Math.max(0, Math.floor((from - points.start) / points.step));
    const last = Math.ceil((Math.min(to, points.end) - points.start) / points.step);
    for (let n = first; n <= last; n += 1) this.times.push(points.start + n * points.step);
    for (const series of points.series) {
      this.#series.set(keyOf(series), { ...series, values: series.values.slice(first, last + 1) });
    }
  }

  /**
   * @param {string} cluster
   * @param {string} name
   * @param {string} [label]
   * @returns {Values}
   */
  values(cluster, name, label) {
    return this.#series.get(keyOf({ cluster, name, label }))?.values ?? this.times.map(() => null);
  }

  /** @param {string} name */
  named(name) {
    return [...this.#series.values()].filter((series) => series.name === name);
  }
}
