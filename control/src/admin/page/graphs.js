// The graphs of this node's throughput over two minutes, and of its goodput over a day.
import { element, withAttributes } from "./dom.js";
import { rate } from "./format.js";
import { card } from "./widgets.js";

const SVG_NAMESPACE = "http://www.w3.org/2000/svg";
const DAY_STEPS = 144;
const DAY_STEP_MS = 600000;

/** @param {Snapshot} snapshot */
export function graphs({ rates, day }) {
  return rates && element("div.columns", throughput(rates), day && goodput(day));
}

/** @param {Api.RateHistory} rates */
function throughput({ sent_bytes_per_s: sent, received_bytes_per_s: received }) {
  return card("throughput", "Throughput on the wire", [
    plot({ sent, received, steps: 120, ticks: ["2 min ago", "1 min ago", "now"] }),
    element("p.legend",
      element("span.sent", `sent ${rate(sent.at(-1) ?? 0)}`),
      element("span.received", `received ${rate(received.at(-1) ?? 0)}`)),
  ]);
}

/** @param {Api.PerformanceHistory} history */
function goodput({ points }) {
  // Intervals in which control was not running are drawn as zero.
  const sent = Array(DAY_STEPS + 1).fill(0);
  const received = [...sent];
  for (const point of points) {
    const age = Math.floor(Date.now() / DAY_STEP_MS) - Math.floor(Date.parse(point.timestamp) / DAY_STEP_MS);
    const index = Math.min(DAY_STEPS, Math.max(0, DAY_STEPS - age));
    sent[index] = point.sent_bytes_per_s;
    received[index] = point.received_bytes_per_s;
  }
  const latencyMs = Math.max(...points.map(point => point.latency_p99_ms ?? 0));
  return card("goodput", "Goodput of transfers and sent orders", [
    plot({ sent, received, steps: DAY_STEPS, ticks: ["24 h ago", "12 h ago", "now"] }),
    element("p.legend",
      element("span", `failed transfers ${points.reduce((sum, point) => sum + point.errors, 0)}`),
      latencyMs > 0 && element("span", `peak p99 send latency ${latencyMs} ms`)),
  ]);
}

/**
 * The lines end at the right edge, and `steps` intervals fill the width. The scale's maximum is a power of two.
 * @param {{sent: number[], received: number[], steps: number, ticks: string[]}} data
 */
function plot({ sent, received, steps, ticks }) {
  const series = { received: received.slice(-steps - 1), sent: sent.slice(-steps - 1) };
  const maximum = 2 ** Math.ceil(Math.log2(Math.max(2048, ...series.sent, ...series.received)));
  const image = shape("svg", {
    viewBox: `0 0 ${steps} 60`,
    preserveAspectRatio: "none",
    role: "img",
    "aria-label": "Bytes per second, sent and received",
  });
  image.append(shape("path", { d: `M0 1H${steps}M0 30H${steps}M0 59H${steps}` }));
  for (const [name, values] of Object.entries(series)) {
    const start = steps + 1 - values.length;
    const points = values.map((value, index) => `${start + index},${(59 - 58 * value / maximum).toFixed(2)}`);
    image.append(shape("polyline", { class: name, points: points.join(" ") }));
  }
  return element("div.plot",
    element("div.scale", [rate(maximum), rate(maximum / 2), "0"].map(label => element("span", label))),
    image,
    element("div.ticks", ticks.map(label => element("span", label))));
}

/** @param {string} tag @param {Record<string, string>} attributes */
function shape(tag, attributes) {
  return withAttributes(attributes, document.createElementNS(SVG_NAMESPACE, tag));
}
