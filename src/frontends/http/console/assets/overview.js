// The overview: problems, nodes and charts.

import { Activity } from "./activity.js";
import { get } from "./api.js";
import { badge, button, h, hint, nodeLink, patch, table, tableSection } from "./dom.js";
import { bytes, count, duration, micros, nodeName, rounded, whole } from "./format.js";
import { TransactionalBuckets } from "./groups.js";
import { hintsOf } from "./history.js";
import { ROLES, stateBadge } from "./node.js";
import { rebalanceProgress } from "./rebalance.js";

/** @import { Cluster } from "./cluster.js" */

const PROBLEMS_SHOWN = 3;
const SEVERITIES = ["critical", "warning", "notice"];
const ZONES_INTERVAL_MS = 5000;

/** @implements {View} */
export class Overview {
  #problems = h("div", { class: "problems" });
  #showsAllProblems = false;
  #more = button("", () => {
    this.#showsAllProblems = !this.#showsAllProblems;
    this.update();
  });
  #rebalance = h("div");
  #nodes = h("section");
  #groups = new TransactionalBuckets();
  #zones = h("div");
  /** @type {ZonePair[]} */
  #zonePairs = [];
  #activity = new Activity("on live nodes");
  element = h(
    "div",
    { class: "stack" },
    h("section", { class: "problems", "aria-label": "Problems" }, this.#problems, this.#more),
    this.#rebalance,
    this.#nodes,
    this.#activity.element,
    this.#zones,
    this.#groups.element,
  );

  /** @param {Cluster} cluster */
  constructor(cluster) {
    this.cluster = cluster;
    // `patch` reuses the buttons for other commands, so the listener cannot be theirs.
    this.#problems.addEventListener("click", ({ target }) => {
      const command = target instanceof HTMLButtonElement ? target.previousElementSibling : null;
      if (!command) return;
      getSelection()?.selectAllChildren(command);
      navigator.clipboard?.writeText(command.textContent).catch(() => {});
    });
  }

  navigate() {
    this.cluster.follow(ZONES_INTERVAL_MS, async (timeoutMs) => {
      this.#zonePairs = this.cluster.session?.has_zones ? await get("zones", {}, timeoutMs) : [];
    });
  }

  update() {
    const { session, report, samples, history } = this.cluster;
    const problems = [...(report?.problems ?? [])];
    problems.sort((a, b) => SEVERITIES.indexOf(a.severity) - SEVERITIES.indexOf(b.severity));
    const hasOutage = problems.some(({ outage }) => outage === "summary");
    const first = problems.filter(({ outage }) => !hasOutage || outage !== "detail").slice(0, PROBLEMS_SHOWN);
    this.#more.hidden = problems.length === first.length;
    this.#activity.element.hidden = !samples;
    patch(this.#zones, samples && this.#zonePairs.length > 0 && zoneTable(this.#zonePairs));
    this.#groups.update(samples?.transactional_buckets ?? [], samples?.shards ?? []);
    patch(this.#more, this.#showsAllProblems ? "Show fewer problems" : `Show all ${problems.length} problems`);
    patch(this.#rebalance, report?.change && rebalanceProgress(report.change));
    if (!report) {
      const denied = "The overview needs the watch permission. The other views show the keys that you may read.";
      patch(this.#problems, hint(session && !session.unreachable ? denied : "Loading…"));
      patch(this.#nodes);
      return;
    }
    const shown = (this.#showsAllProblems ? problems : first).map(problemCard);
    // The report can be a moment older than the list of unreachable nodes.
    const isHealthy = !problems.length && !session?.unreachable?.length && !this.cluster.failure;
    const healthy = h(
      "p",
      { class: "message good" },
      h("strong", {}, "No problems."),
      " Every partition has all its primaries.",
    );
    patch(this.#problems, isHealthy && healthy, ...shown);
    patch(this.#nodes, ...nodeTable(this.cluster, report));
    this.#activity.draw(history.points);
  }
}

/** @param {Problem} problem */
function problemCard({ severity, summary, details, commands }) {
  const copy = () => h("button", { type: "button", "aria-label": "Copy the command" }, "Copy");
  return h(
    "article",
    { class: `card problem ${severity}` },
    h("h2", {}, badge(severity, severity), " ", summary),
    hint(details.join(" ")),
    ...commands.map((command) => h("div", { class: "command" }, h("code", {}, command), copy())),
  );
}

/**
 * @param {Cluster} cluster
 * @param {ClusterReport} report
 */
function nodeTable(cluster, report) {
  const samples = new Map(cluster.samples?.nodes.map((sample) => [sample.status.store, sample]));
  const nodes = report.members.map((member) => {
    const isUp = cluster.isUp(member.node) ?? member.up;
    const sample = isUp ? samples.get(member.store) : undefined;
    return { member, isUp, sample, isWell: isUp && !sample?.status.read_only };
  });
  nodes.sort((a, b) => Number(a.isWell) - Number(b.isWell));
  const rows = nodes.map(({ member, isUp, sample }) => {
    const rate = sample && cluster.history.rates.get(member.store);
    const free = sample?.status.disk_free_bytes;
    const name = h("strong", {}, member.node ? nodeLink(member.node) : nodeName(member));
    const measured = [
      rate !== undefined && rounded(rate),
      sample && whole(hintsOf(sample)),
      sample && bytes(sample.status.disk_bytes),
      typeof free === "number" && bytes(free),
      sample && duration(sample.status.uptime_s),
      sample?.status.version,
    ];
    const known = [ROLES[member.standing], member.zone, member.address, whole(member.partitions)];
    const state = stateBadge(isUp, sample, cluster.samples?.cordoned?.includes(member.node));
    return [name, state, ...known, ...measured.map((cell) => cell || "–")];
  });
  const lacking = report.under_replicated.partitions;
  const summary = [
    `${nodes.filter((node) => node.isUp).length} of ${nodes.length} up`,
    `${count(report.partitions, "partition")}${lacking ? `, ${whole(lacking)} under-replicated` : ""}`,
    count(report.replication, "replica"),
  ];
  const { backup } = report;
  if (backup) summary.push(backup.exists ? `last backup ${duration(backup.age_s)} ago` : "no backup");
  for (const archive of report.archives ?? []) {
    const window = `${duration(archive.length_s)} until ${duration(archive.age_s)} ago`;
    summary.push(archive.from_ms === null ? "no recovery window yet" : `recovery window of ${window}`);
  }
  return [
    h("h2", {}, "Nodes ", h("small", {}, summary.join(" · "))),
    table(
      "Nodes",
      [
        ["Node"],
        ["State"],
        ["Role"],
        ["Zone"],
        ["Address"],
        ["Partitions", "number"],
        ["Requests/s", "number"],
        ["Hints", "number"],
        ["Disk used", "number"],
        ["Disk free", "number"],
        ["Uptime", "number"],
        ["Version"],
      ],
      rows,
    ),
  ];
}

/** @param {ZonePair[]} pairs */
function zoneTable(pairs) {
  const rows = pairs.map(({ from, to, round_trip_us: us, lag_ms: ms }) => {
    return [from, to, us === null ? badge("critical", "unreachable") : micros(us), ms ? micros(ms * 1000) : "none"];
  });
  return tableSection("Zones", [["From"], ["To"], ["Round trip", "number"], ["Replication lag", "number"]], rows);
}
