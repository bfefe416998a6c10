// The charts of the cluster or of one node.

import { binaryScale, Chart } from "./chart.js";
import { h } from "./dom.js";
import { bytes, micros, rounded, whole } from "./format.js";

const [BLUE, ORANGE] = ["#3b82d6", "#e07f1f"];

export class Activity {
  #charts;

  /** @param {string} diskLabel */
  constructor(diskLabel) {
    this.#charts = [
      new Chart("Requests per second", rounded, [
        { metric: "reads", label: "reads", color: BLUE },
        { metric: "writes", label: "writes", color: ORANGE },
      ]),
      new Chart("Latency", micros, [
        { metric: "readP50", label: "read p50", color: `${BLUE}70` },
        { metric: "readP99", label: "read p99", color: BLUE },
        { metric: "writeP50", label: "write p50", color: `${ORANGE}70` },
        { metric: "writeP99", label: "write p99", color: ORANGE },
      ]),
      new Chart("Errors per second", rounded, [{ metric: "errors", label: "failed requests", color: "#d9484f" }]),
      new Chart("Hints", whole, [{ metric: "hints", label: "undelivered writes", color: "#9568d8" }]),
      new Chart("Disk", bytes, [{ metric: "disk", label: diskLabel, color: "#2fa58d" }], binaryScale),
    ];
    const charts = h("div", { class: "charts" }, ...this.#charts.map((chart) => chart.element));
    this.element = h("section", {}, h("h2", {}, "Activity"), charts);
  }

  /** @param {import("./history.js").Point[]} points */
  draw(points) {
    for (const chart of this.#charts) chart.draw(points);
  }
}
