// Conflicts by kind. They name no keys or values.

import { chart } from "./chart.js";
import { make, marked, quiet, table } from "./dom.js";
import { moment, number } from "./format.js";

/** @import { Frame } from "./history.js" */

/** @type {Record<string, string | undefined>} What won, for each kind of conflict. */
const KINDS = {
  register: "a later write of the element",
  expiry: "a later change of the expiry",
  type: "a later write of another type",
  floor: "a later delete or overwrite",
  replaced: "a peer's later write",
};

/** @param {Frame} frame */
export function conflictViews(frame) {
  const kinds = frame.named("conflicts").map(({ cluster, label = "", values }) => ({
    cluster, label, values,
    total: values.reduce((/** @type {number} */ sum, value) => sum + (value ?? 0), 0),
    last: frame.times.filter((_, n) => values[n]).pop() ?? 0,
  })).filter(({ total }) => total > 0).sort((a, b) => b.total - a.total);
  if (kinds.length === 0) return [make("p", { class: "quiet" }, "None in this time range.")];
  const values = frame.times.map((_, n) => {
    const known = kinds.map((kind) => kind.values[n]).filter((value) => value !== null);
    return known.length ? known.reduce((a, b) => a + b) : null;
  });
  return [
    chart({
      frame, subject: "all clusters", style: "bars", format: number,
      title: `Conflicts per ${frame.step === 1 ? "second" : "minute"}`,
      lines: [{ label: "All kinds", color: "one", values }],
    }),
    table("Conflicts by kind", ["Kind", "Lost to", "Cluster", "#Writes", "#Last"],
      kinds.map(({ cluster, label, total, last }) => [
        make("code", {}, label), quiet(KINDS[label]), cluster, number(total),
        moment(last, frame.step === 1),
      ])),
    make("p", { class: "quiet" }, ...marked("`FLOTILLA CONFLICTS` lists the keys.")),
  ];
}
