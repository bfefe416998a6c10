// A line chart whose legend shows the latest values, or those under the pointer.

import { h, patch, svg, swatch } from "./dom.js";
import { clock, duration } from "./format.js";

/** @import { Metric, Point } from "./history.js" */
/** @typedef {{ metric: Metric, label: string, color: string }} Series */

const SPAN_MIN_MS = 20_000;

export class Chart {
  #top = h("span");
  #span = h("span");
  #end = h("span");
  #plot = svg("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none", class: "plot", "aria-hidden": "true" });
  #legend = h("dl");
  /** @type {Point[]} */
  #points = [];
  /** @type {number | null} The pointer's position, from 0 to 1. */
  #pointer = null;

  /**
   * @param {string} title
   * @param {(value: number) => string} format
   * @param {Series[]} series
   * @param {(highest: number) => number} scale Chooses the top of the axis.
   */
  constructor(title, format, series, scale = decimalScale) {
    this.format = format;
    this.series = series;
    this.scale = scale;
    const [top, bottom] = [h("div", { class: "axis" }, this.#top), h("div", { class: "axis" }, this.#span, this.#end)];
    this.element = h(
      "figure",
      { class: "card chart" },
      h("figcaption", {}, title),
      top,
      this.#plot,
      bottom,
      this.#legend,
    );
    this.#plot.addEventListener("pointermove", (event) => {
      const box = this.#plot.getBoundingClientRect();
      this.#pointer = (event.clientX - box.left) / box.width;
      this.draw(this.#points);
    });
    this.#plot.addEventListener("pointerleave", () => {
      this.#pointer = null;
      this.draw(this.#points);
    });
  }

  /** @param {Point[]} points */
  draw(points) {
    this.#points = points;
    const end = points.at(-1)?.time ?? 0;
    const span = Math.max(SPAN_MIN_MS, end - (points[0]?.time ?? 0));
    const values = points.flatMap((point) => this.series.flatMap(({ metric }) => point[metric] ?? []));
    const top = this.scale(Math.max(1, ...values));
    const x = (/** @type {Point} */ point) => 100 - (100 * (end - point.time)) / span;
    const lines = this.series.map(({ metric, color }) => {
      const steps = points.map((point, i) => {
        const value = point[metric];
        if (value === undefined) return "";
        const position = `${x(point).toFixed(2)} ${(100 - (100 * value) / top).toFixed(2)}`;
        return points[i - 1]?.[metric] === undefined ? `M${position}h0` : `L${position}`;
      });
      return svg("path", { d: steps.join(""), stroke: color });
    });
    const pointer = this.#pointer;
    const pointed = pointer === null ? undefined : points.find((point) => x(point) >= pointer * 100);
    const grid = `M0 0H100M0 50H100M0 100H100${pointed ? `M${x(pointed)} 0V100` : ""}`;
    patch(this.#plot, svg("path", { d: grid, class: "grid" }), ...lines);
    patch(this.#top, values.length ? this.format(top) : "no data yet");
    patch(this.#span, `${duration(span < 300_000 ? span / 1000 : 60 * Math.round(span / 60_000))} ago`);
    patch(this.#end, pointed ? clock(pointed.time) : "now");
    const entries = this.series.map(({ metric, label, color }) => {
      const value = (pointed ?? points.at(-1))?.[metric];
      return h(
        "div",
        {},
        h("dt", {}, swatch(color), label),
        h("dd", {}, value === undefined ? "–" : this.format(value)),
      );
    });
    patch(this.#legend, ...entries);
  }
}

/** @param {number} highest */
function decimalScale(highest) {
  const power = 10 ** Math.floor(Math.log10(highest));
  return power * ([1, 2, 5].find((step) => step * power >= highest) ?? 10);
}

/** @param {number} highest */
export function binaryScale(highest) {
  return 2 ** Math.ceil(Math.log2(highest));
}
