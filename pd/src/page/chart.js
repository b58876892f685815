// A time chart: uPlot, a legend that shows the values at the cursor, and keyboard control.

import { Widget, draw, make } from "./dom.js";
import { bytes, moment, timeOfDay } from "./format.js";
import uPlot from "./vendor/uplot/uPlot.esm.js";

/** @import { Values } from "./api.js" */
/** @import { Format } from "./format.js" */
/** @import { Frame } from "./history.js" */

/**
 * @typedef {object} Line
 * @property {string} label
 * @property {Values} values
 * @property {string} color the name of a CSS variable
 * @property {number | null} [current] its card's figure, which is newer than the last sample
 * @property {boolean} [isReference] a dashed constant to compare with
 * @property {Format} [legendOnly] its own format, for a value of another unit that is not drawn
 */

/**
 * @typedef {object} Spec
 * @property {string} title
 * @property {string} subject what it is about, for screen readers
 * @property {Frame} frame
 * @property {Line[]} lines
 * @property {Format} format
 * @property {number} [least] the axis reaches at least this high
 * @property {"lag" | "stack" | "bars"} [style] `lag` is tall and logarithmic, and shades its gaps
 * @property {string} [empty] the text if there are no values
 */

/** The ticks of the logarithmic axis. Smaller values are drawn on the first. */
const LAG_TICKS = [0.001, 0.01, 0.1, 1, 10, 60, 600, 3600, 21600, 86400, 864000, 8640000];
/** The newest samples may still be on their way, which is not a gap yet. */
const LATE_POINTS = 3;
const BYTE_STEPS = Array.from({ length: 60 }, (_, n) => 2 ** n);
const FONT = "11px system-ui, sans-serif";
const dark = matchMedia("(prefers-color-scheme: dark)");

/** @param {string} name */
const color = (name) => getComputedStyle(document.body).getPropertyValue(`--${name}`).trim();

/** @param {Spec} spec */
const drawnLines = (spec) => spec.lines.filter((line) => !line.legendOnly);

/**
 * The columns that uPlot draws.
 * @param {Spec} spec
 * @returns {uPlot.AlignedData}
 */
function columns(spec) {
  const all = drawnLines(spec).map((line) => line.values);
  const drawn = all.map((values, line) => values.map((value, n) => {
    if (value === null) return null;
    if (spec.style === "lag") return Math.max(value, LAG_TICKS[0]);
    if (spec.style !== "stack") return value;
    return all.slice(0, line).reduce((sum, below) => sum + (below[n] ?? 0), value);
  }));
  return [spec.frame.times, ...drawn];
}

/**
 * A value between two gaps has no line, so it gets a dot.
 * @param {uPlot} plot
 * @param {number} series
 */
function lonePoints(plot, series) {
  const values = /** @type {Values} */ (plot.data[series]);
  const isGap = (/** @type {number} */ n) => (values[n] ?? null) === null;
  const lone = [...values.keys()].filter((n) => !isGap(n) && isGap(n - 1) && isGap(n + 1));
  return lone.length ? lone : null;
}

/** @param {uPlot} plot */
function shadeGaps(plot) {
  const [times, values] = plot.data;
  const x = (/** @type {number} */ n) => plot.valToPos(times[n], "x", true);
  plot.ctx.save();
  plot.ctx.fillStyle = color("gap");
  for (let n = 0; n < times.length - LATE_POINTS; n += 1) {
    if (values[n] !== null) continue;
    const left = x(Math.max(n - 1, 0));
    while (n < times.length - 1 && values[n] === null) n += 1;
    plot.ctx.fillRect(left, plot.bbox.top, x(n) - left, plot.bbox.height);
  }
  plot.ctx.restore();
}

/**
 * @param {Spec} spec
 * @returns {uPlot.Series[]}
 */
function seriesOptions(spec) {
  return drawnLines(spec).map((line, _n, all) => {
    const stroke = color(line.color);
    if (line.isReference) return { stroke, width: 1, dash: [5, 4], points: { show: false } };
    if (spec.style === "bars") {
      return { fill: stroke, width: 0, paths: uPlot.paths.bars?.(), points: { show: false } };
    }
    const isFilled = spec.style === "stack" || all.filter((it) => !it.isReference).length === 1;
    const fill = isFilled ? stroke + (spec.style === "stack" ? "55" : "1c") : undefined;
    const points = { show: false, filter: lonePoints, size: 3, width: 0, fill: stroke };
    return { stroke, fill, width: spec.style === "stack" ? 1 : 1.5, points };
  });
}

/**
 * @param {Spec} spec
 * @returns {Pick<uPlot.Options, "scales" | "axes">}
 */
function axisOptions(spec) {
  const look = { stroke: color("quiet"), font: FONT, ticks: { show: false } };
  const grid = { stroke: color("grid"), width: 1 };
  /** @type {uPlot.Axis} */
  const x = {
    ...look, grid: { show: false }, size: 24, gap: 7,
    // At most one tick a second, or a short history would repeat its labels.
    space: (_plot, _axis, min, max, width) => Math.max(72, width / (max - min)),
    values: (_plot, ticks, _axis, _space, step) => ticks.map((at) => timeOfDay(at, step < 60)),
  };
  /** @type {uPlot.Axis} */
  const y = {
    ...look, grid, size: 54, gap: 6, space: 24,
    values: (_plot, ticks) => ticks.map((value) => (value ? spec.format(value) : "0")),
  };
  if (spec.style === "lag") {
    /** @type {uPlot.Range.Function} */
    const range = (_plot, _min, max) =>
      [LAG_TICKS[0], LAG_TICKS.find((tick) => tick >= Math.max((max ?? 0) * 1.2, 0.1)) ?? max];
    y.splits = (_plot, _axis, _min, max) => LAG_TICKS.filter((tick) => tick <= max);
    y.filter = (_plot, ticks) => ticks;
    y.values = (_plot, ticks) => ticks.map((tick, n) => (n ? "" : "≤ ") + spec.format(tick));
    return { scales: { y: { distr: 3, range } }, axes: [x, y] };
  }
  if (spec.format === bytes) y.incrs = BYTE_STEPS;
  /** @type {uPlot.Range.Function} */
  const range = (_plot, _min, max) => [0, Math.max((max ?? 0) * 1.15, spec.least ?? 4)];
  return { scales: { y: { range } }, axes: [x, y] };
}

class TimeChart extends Widget {
  /** @type {Spec | undefined} */
  spec;
  /** @type {uPlot | undefined} */
  #plot;
  /** What the plot was built for: it is built again when this changes. */
  #shape = "";
  /** @type {number | null} The time that the keyboard has selected. */
  #pinned = null;
  /** @type {Record<"caption" | "canvas" | "legend" | "spoken", HTMLElement> | undefined} */
  #parts;
  /** @type {ResizeObserver | undefined} */
  #observer;

  /** @param {Widget} successor */
  adopt = (successor) => {
    this.spec = /** @type {TimeChart} */ (successor).spec;
    this.#update();
  };

  connectedCallback() {
    const canvas = make("div", { class: "canvas", "aria-hidden": "true" });
    const [caption, legend] = [make("p", { class: "caption" }), make("ul", { class: "legend" })];
    const spoken = make("p", { class: "unseen", role: "status" });
    this.#parts = { caption, canvas, legend, spoken };
    this.replaceChildren(caption, canvas, legend, spoken);
    this.tabIndex = 0;
    this.setAttribute("role", "group");
    this.setAttribute("aria-describedby", "chart-help");
    this.onkeydown = (/** @type {KeyboardEvent} */ event) => this.#press(event);
    this.onblur = this.onmousemove = () => this.#pinned === null || this.#pin(null);
    this.ondblclick = () => this.#zoom(null);
    this.#observer = new ResizeObserver(() => requestAnimationFrame(() => this.#update()));
    this.#observer.observe(canvas);
  }

  disconnectedCallback() {
    this.#observer?.disconnect();
    this.#plot?.destroy();
    [this.#plot, this.#shape] = [undefined, ""];
  }

  #update() {
    const { spec } = this;
    if (!spec || !this.#parts) return;
    const { canvas } = this.#parts;
    const { times } = spec.frame;
    // The selected point may have left the chart, which moves on every second.
    if (this.#pinned !== null && !times.includes(this.#pinned)) this.#pinned = times[0] ?? null;
    this.className = spec.style ?? "";
    this.setAttribute("aria-label", `${spec.title}, ${spec.subject}`);
    const hasValues = spec.lines.some((it) => !it.isReference && it.values.some((v) => v !== null));
    canvas.dataset.empty = hasValues ? "" : (spec.empty ?? "No data");
    const [width, height] = [canvas.clientWidth, canvas.clientHeight];
    if (width > 0 && times.length > 1) {
      const labels = spec.lines.map((line) => line.label);
      const shape = JSON.stringify([spec.title, labels, width, height, dark.matches]);
      if (shape === this.#shape) {
        this.#plot?.setData(columns(spec));
      } else {
        this.#plot?.destroy();
        this.#plot = new uPlot(this.#options(spec, width, height), columns(spec), canvas);
        this.#shape = shape;
      }
      // uPlot applies new data in a microtask, and the pinned time moves with it.
      if (this.#pinned !== null) queueMicrotask(() => this.#placeCursor());
    }
    this.#showValues();
  }

  /**
   * @param {Spec} spec
   * @param {number} width
   * @param {number} height
   * @returns {uPlot.Options}
   */
  #options(spec, width, height) {
    const series = seriesOptions(spec);
    /** @type {uPlot.Band[]} */
    const bands = series.slice(1).map((_, n) => ({ series: [n + 2, n + 1] }));
    /** @param {uPlot} plot */
    const select = (plot) => {
      const { left, width: selected } = plot.select;
      plot.setSelect({ left: 0, top: 0, width: 0, height: 0 }, false);
      if (selected > 8) this.#zoom([plot.posToVal(left, "x"), plot.posToVal(left + selected, "x")]);
    };
    return {
      width, height, ...axisOptions(spec),
      padding: [8, 14, 0, 0],
      series: [{}, ...series],
      bands: spec.style === "stack" ? bands : [],
      legend: { show: false },
      cursor: { y: false, sync: { key: "time" }, drag: { setScale: false }, points: { size: 6 } },
      hooks: {
        setCursor: [() => this.#showValues()],
        setSelect: [select],
        drawClear: spec.style === "lag" ? [shadeGaps] : [],
      },
    };
  }

  /** @param {[number, number] | null} interval */
  #zoom(interval) {
    this.dispatchEvent(new CustomEvent("zoom", { bubbles: true, detail: interval }));
  }

  /** Writes the values at the cursor into the legend, or the newest ones without a cursor. */
  #showValues() {
    const { spec } = this;
    if (!spec || !this.#parts) return;
    const { times, step } = spec.frame;
    const pointed = this.#pinned === null ? this.#plot?.cursor.idx : times.indexOf(this.#pinned);
    const at = times[pointed ?? -1];
    const time = at !== undefined
      && make("time", { datetime: new Date(at * 1000).toISOString() }, moment(at, step < 60));
    draw(this.#parts.caption, [make("span", {}, spec.title), time]);
    draw(this.#parts.legend, spec.lines.map((line) => {
      const newest = line.values.slice(-LATE_POINTS).filter((value) => value !== null).pop();
      const current = line.current === undefined ? newest : line.current;
      const value = at === undefined ? current : line.values[pointed ?? -1];
      const kind = line.legendOnly ? "none" : line.isReference ? "dashed" : "solid";
      return make("li", { "data-color": line.color, "data-line": kind }, `${line.label} `,
        make("data", { value }, (line.legendOnly ?? spec.format)(value)));
    }));
  }

  /** @param {KeyboardEvent} event */
  #press(event) {
    const times = this.spec?.frame.times ?? [];
    const [last, stride] = [times.length - 1, event.shiftKey ? 10 : 1];
    const now = this.#pinned === null ? last : times.indexOf(this.#pinned);
    /** @type {Record<string, number | undefined>} */
    const moves = { ArrowLeft: now - stride, ArrowRight: now + stride, Home: 0, End: last };
    const next = moves[event.key];
    if (event.key === "Escape") this.#pin(null);
    if (next === undefined || event.altKey || event.metaKey || last < 0) return;
    event.preventDefault();
    this.#pin(times[Math.min(Math.max(next, 0), last)]);
  }

  /** @param {number | null} at */
  #pin(at) {
    this.#pinned = at;
    this.#placeCursor();
    this.#showValues();
    if (!this.#parts) return;
    const { caption, legend, spoken } = this.#parts;
    const said = [caption.lastChild, ...legend.children].map((part) => part?.textContent);
    spoken.textContent = at === null ? "" : said.join(", ");
  }

  #placeCursor() {
    const left = this.#pinned === null ? -10 : (this.#plot?.valToPos(this.#pinned, "x") ?? -10);
    this.#plot?.setCursor({ left, top: left < 0 ? -10 : 1 });
  }
}

customElements.define("time-chart", TimeChart);

/** @param {Spec} spec */
export function chart(spec) {
  return Object.assign(new TimeChart(), { spec });
}
