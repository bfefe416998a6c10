// What the clients are doing, as in `kv-cli top`.

import { get } from "./api.js";
import { badge, bar, button, h, hint, nodeLink, patch, route, tableSection, unavailable } from "./dom.js";
import { count, duration, micros, whole } from "./format.js";
import { sum } from "./history.js";
import { percentDecode, toText, utf8 } from "./names.js";

/** @import { Cluster } from "./cluster.js" */

export const WORKLOAD_INTERVAL_MS = 1000;
const APIS = { native: "native", http: "HTTP", redis: "Redis" };
const NODES_SHOWN = 5;

/** @implements {View} */
export class WorkloadView {
  /** @type {Workload | null} */
  #workload = null;
  #isPaused = false;
  #heading = h("h2");
  #pause = button("", () => {
    this.#isPaused = !this.#isPaused;
    this.update();
  });
  #content = h("div", { class: "stack" });
  element = h("div", { class: "stack" }, h("div", { class: "row title" }, this.#heading, this.#pause), this.#content);

  /** @param {Cluster} cluster */
  constructor(cluster) {
    this.cluster = cluster;
  }

  navigate() {
    [this.#workload, this.#isPaused] = [null, false];
    this.cluster.follow(WORKLOAD_INTERVAL_MS, async (timeoutMs) => {
      const workload = this.#isPaused ? null : await get("workload", {}, timeoutMs);
      if (!this.#isPaused) this.#workload = workload;
    });
  }

  update() {
    const workload = this.cluster.session?.can_watch ? this.#workload : null;
    this.#pause.hidden = !workload;
    patch(this.#pause, this.#isPaused ? "Resume" : "Pause");
    patch(this.#heading, "Workload ", workload && h("small", {}, totals(workload)));
    if (!workload) return patch(this.#content, unavailable(this.cluster.session));
    const missing = workload.missing_nodes.join(", ");
    const warning = `No report from node ${missing}: down or slow.`;
    patch(
      this.#content,
      h("div", {}, missing && h("p", { class: "message warning" }, warning)),
      ...workloadTables(workload),
      nodeTable(workload.nodes),
    );
  }
}

/** @param {Workload} workload */
function totals({ nodes, warming_up }) {
  const rate = warming_up
    ? "measuring…"
    : `${count(sum(nodes.map((node) => node.requests_per_s)), "request")} per second`;
  return `${count(sum(nodes.map((node) => node.connections)), "connection")} · ${rate}`;
}

/** @param {Workload} workload */
export function workloadTables({ warming_up, nodes, commands, hot_keys, slow_requests, clients }) {
  const total = sum(nodes.map((node) => node.requests_per_s));
  const rate = (/** @type {Rate} */ row) => bar(whole(row.requests_per_s), row.requests_per_s / total);
  const connections = sum(nodes.map((node) => node.connections));
  const idle = warming_up ? "Measuring…" : "No requests.";
  return [
    h(
      "div",
      { class: "columns workload" },
      tableSection(
        "Hottest keys",
        [["Key", "data"], ["Bucket"], ["Received by"], ["Requests/s", "number"]],
        hot_keys.map((row) => [
          keyLink(row, "not permitted"),
          toText(row.bucket ?? "") || "–",
          nodeList(row.nodes),
          rate(row),
        ]),
        { empty: idle, note: "estimated from samples" },
      ),
      tableSection(
        "Busiest commands",
        [["Command"], ["API"], ["Requests/s", "number"]],
        commands.map((row) => [commandName(row.command), APIS[row.api], rate(row)]),
        { empty: idle },
      ),
    ),
    tableSection(
      "Slowest requests",
      [
        ["Command"],
        ["Key", "data"],
        ["Client", "data"],
        ["Address"],
        ["Node"],
        ["When", "number"],
        ["Duration", "number"],
      ],
      slow_requests.map((row) => [
        slowCommand(row),
        keyLink(row, "–"),
        row.client.name ? clientName(row.client) : "–",
        row.address,
        nodeLink(row.node),
        `${duration(row.age_ms / 1000)} ago`,
        bar(micros(row.duration_us), row.duration_us / (slow_requests[0]?.duration_us ?? 0)),
      ]),
      { empty: "No slow requests.", note: "in the last minute" },
    ),
    tableSection(
      "Clients",
      [
        ["Name", "data"],
        ["Host"],
        ["User"],
        ["API"],
        ["Connected to"],
        ["Requests/s", "number"],
        ["Connections", "number"],
      ],
      clients.map((row) => [
        clientName(row),
        row.host,
        row.user ?? "–",
        APIS[row.api],
        nodeList(row.nodes),
        rate(row),
        bar(whole(row.connections), row.connections / connections),
      ]),
      { empty: "No clients." },
    ),
  ];
}

/** @param {NodeLoad[]} nodes */
function nodeTable(nodes) {
  const total = sum(nodes.map((node) => node.requests_per_s));
  return tableSection(
    "Load by node",
    [
      ["Node"],
      ["Connections", "number"],
      ["Limit per port", "number"],
      ["Refused", "number"],
      ["Requests/s", "number"],
    ],
    nodes.map((row) => [
      nodeLink(row.node),
      whole(row.connections),
      whole(row.connections_max),
      row.refused_connections ? badge("warning", whole(row.refused_connections)) : "0",
      bar(whole(row.requests_per_s), row.requests_per_s / total),
    ]),
  );
}

/**
 * @param {KeyName} name
 * @param {string} absent
 */
function keyLink({ bucket, key }, absent) {
  if (bucket === null || key === null) return hint(absent);
  return h("a", { href: route("keys", { bucket: toText(bucket), key: toText(key) }) }, toText(key));
}

/** @param {string} command */
function commandName(command) {
  return h("code", {}, command.toUpperCase().replace("|", " "));
}

/** @param {SlowRequest} request */
function slowCommand({ command, script, source }) {
  if (!script) return commandName(command);
  const start = source && (utf8(percentDecode(source)) ?? toText(source));
  const excerpt = start && h("code", { class: "client muted", title: start }, start);
  return h("div", {}, commandName(command), h("code", { class: "client" }, script), excerpt);
}

/** @param {ClientIdentity} client */
function clientName({ name }) {
  const text = toText(encodeURIComponent(name));
  return text ? h("span", { class: "client", title: text }, text) : hint("unnamed");
}

/** @param {number[]} nodes */
function nodeList(nodes) {
  return nodes.length > NODES_SHOWN
    ? count(nodes.length, "node")
    : `Node${nodes.length > 1 ? "s" : ""} ${nodes.join(", ")}`;
}
