// The page of one node: its state, charts and workload.

import { Activity } from "./activity.js";
import { get } from "./api.js";
import { badge, facts, h, hint, patch, unavailable } from "./dom.js";
import { bytes, duration, whole } from "./format.js";
import { History } from "./history.js";
import { WORKLOAD_INTERVAL_MS, workloadTables } from "./workload.js";

/** @import { Cluster } from "./cluster.js" */

export const ROLES = {
  owner: "primary",
  guest: "fallback",
  replaced: "replaced",
  leaving: "leaving",
  removed: "removed",
};

/** @implements {View} */
export class NodeView {
  #id = 0;
  #history = new History();
  /** @type {Workload | null} */
  #workload = null;
  #summary = h("div", { class: "stack tight" });
  #activity = new Activity("used");
  #tables = h("div", { class: "stack" });
  element = h("div", { class: "stack" }, this.#summary, this.#activity.element, this.#tables);

  /** @param {Cluster} cluster */
  constructor(cluster) {
    this.cluster = cluster;
  }

  /** @param {URLSearchParams} parameters */
  navigate(parameters) {
    const id = Number(/^\d{1,10}$/.exec(parameters.get("id") ?? "")?.[0] ?? 0);
    [this.#id, this.#history, this.#workload] = [id, new History(id), null];
    this.cluster.follow(WORKLOAD_INTERVAL_MS, async (timeoutMs) => {
      const workload = await get("workload", { node: `${id}` }, timeoutMs);
      if (id === this.#id) this.#workload = workload;
    });
  }

  update() {
    const { session, report, samples, frames } = this.cluster;
    const member = report?.members.find(({ node }) => node && node === this.#id);
    this.#activity.element.hidden = this.#tables.hidden = !member || !samples;
    if (!report || !samples) return patch(this.#summary, unavailable(session));
    if (!member) return patch(this.#summary, hint("The cluster has no such node."));
    const isUp = this.cluster.isUp(member.node) ?? member.up;
    const sample = isUp ? samples.nodes.find(({ status }) => status.node === member.node) : undefined;
    const [status, workload] = [sample?.status, this.#workload];
    const shards = samples.shards ?? [];
    const membership = card("Membership", {
      Role: ROLES[member.standing],
      Zone: member.zone,
      Partitions: `${whole(member.partitions)} of ${whole(report.partitions)}`,
      "Leader of": shardList(shards, ({ group }) => group.leader === member.node),
      "Replica of": shardList(shards, ({ nodes }) => nodes.includes(member.node)),
    });
    patch(
      this.#summary,
      h(
        "div",
        { class: "row title" },
        h("h2", {}, `Node ${member.node} `, h("small", {}, member.address)),
        stateBadge(isUp, sample, samples.cordoned?.includes(member.node)),
      ),
      h("div", { class: "cards" }, membership, ...statusCards(status, workload?.nodes[0])),
      status?.read_only && h("p", { class: "message warning" }, `Writes are refused: ${status.read_only}`),
    );
    this.#history.update(frames, samples.latency_bounds_us);
    this.#activity.draw(this.#history.points);
    const absent = workload && hint("The node reports no workload: it is down or slow.");
    patch(this.#tables, ...(workload?.nodes.length ? workloadTables(workload) : [absent]));
  }
}

/**
 * @param {Shard[]} all
 * @param {(shard: Shard) => boolean} isListed
 */
function shardList(all, isListed) {
  const buckets = new Set(all.filter(isListed).map(({ group }) => group.bucket));
  const entries = [...buckets].map((bucket) => {
    const shards = all.filter(({ group }) => group.bucket === bucket);
    return shards.length > 1 ? `${bucket} (${shards.filter(isListed).length} of ${shards.length} shards)` : bucket;
  });
  return list(entries);
}

/**
 * @param {boolean} isUp
 * @param {Sample | undefined} sample
 * @param {boolean | undefined} isCordoned
 */
export function stateBadge(isUp, sample, isCordoned) {
  if (!isUp) return badge("critical", "down");
  if (isCordoned && !sample?.status.read_only) return badge("notice", "cordoned");
  return sample?.status.read_only ? badge("warning", "read-only") : badge("good", "up");
}

/**
 * @param {Sample["status"] | undefined} status
 * @param {NodeLoad | undefined} load
 */
function statusCards(status, load) {
  return [
    card("Process", {
      Version: status?.version,
      Uptime: status && duration(status.uptime_s),
      Lease: status && (status.leased ? "held" : "none"),
      Store: status?.store.slice(0, 8),
    }),
    card("Storage", {
      Engine: status && `${status.engine}, sync ${status.sync}`,
      Used: status && bytes(status.disk_bytes),
      Free: typeof status?.disk_free_bytes === "number" ? bytes(status.disk_free_bytes) : undefined,
      Hints: status && list(status.hints.map(([node, hints]) => `${whole(hints)} for node ${node}`)),
    }),
    card("Connections", {
      Clients: load && whole(load.connections),
      "Limit per port": load && whole(load.connections_max),
      Refused: load && whole(load.refused_connections),
      "Cannot reach": status?.peers[0] && list(status.peers.flatMap(({ node, up }) => (up ? [] : `node ${node}`))),
    }),
  ];
}

/**
 * @param {string} title
 * @param {Record<string, string | undefined>} entries
 */
function card(title, entries) {
  const shown = Object.entries(entries).map(([name, text]) => [name, text ?? "–"]);
  return h("section", { class: "card" }, h("h3", {}, title), facts(shown));
}

/** @param {string[]} items */
function list(items) {
  return items.join(", ") || "none";
}
