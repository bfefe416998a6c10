// Polls the cluster's state while the page is visible.

import { ApiError, get } from "./api.js";
import { GAP_MS, History, hintsOf, KEPT_MS } from "./history.js";

const SESSION_INTERVAL_MS = 1000;
const SESSION_TIMEOUT_MS = 2000;
const SAMPLE_INTERVAL_MS = 2000;
const REPORT_TIMEOUT_MS = 5000;
/** The cluster report is the most expensive one. It is also fetched whenever the session changes. */
const REPORT_INTERVAL_MS = 5000;
const REPORT_INTERVAL_REBALANCING_MS = 1500;

export class Cluster {
  /** @type {Session | null} */
  session = null;
  /** @type {ClusterReport | null} */
  report = null;
  /** @type {Samples | null} */
  samples = null;
  /** @type {RingReport | null} */
  ring = null;
  /** @type {import("./history.js").Frame[]} */
  frames = [];
  history = new History();
  /** Whether the open view shows the ring. */
  needsRing = false;

  /** @type {Map<string, { succeeded: number | null, error: Error | null, isRunning: boolean }>} */
  #polls = new Map();
  /** @type {{ intervalMs: number, load: (timeoutMs: number) => Promise<void>, due: number } | null} */
  #followed = null;
  #reported = { session: "", time: 0 };
  #isSignedOut = false;
  #onChange;

  /** @param {() => void} onChange */
  constructor(onChange) {
    this.#onChange = onChange;
  }

  start() {
    setInterval(() => this.refresh(), SESSION_INTERVAL_MS);
    setInterval(() => this.#pollSamples(), SAMPLE_INTERVAL_MS);
    document.addEventListener("visibilitychange", () => this.refresh());
    this.refresh().then(() => this.#pollSamples());
  }

  /**
   * Polls a report that only the open view shows, while the user has the watch permission.
   * @param {number} intervalMs
   * @param {(timeoutMs: number) => Promise<void>} load
   */
  follow(intervalMs, load) {
    this.#followed = { intervalMs, load, due: 0 };
    this.#pollFollowed();
  }

  unfollow() {
    this.#followed = null;
    this.#polls.delete("view");
  }

  /** The first poll that is failing, if any. */
  get failure() {
    return [...this.#polls.values()].find((poll) => poll.error) ?? null;
  }

  /**
   * Whether the page's node has a link to `node`; null if the user may not know.
   * @param {number} node
   */
  isUp(node) {
    const unreachable = this.session?.unreachable;
    return unreachable ? node !== 0 && !unreachable.includes(node) : null;
  }

  async refresh() {
    await this.#poll("session", async () => {
      const session = await get("session", {}, SESSION_TIMEOUT_MS);
      this.session = session;
      if (session.unreachable) this.#pollReport(JSON.stringify(session));
      else this.report = this.#forget("cluster");
      if (!session.can_watch) this.samples = this.#forget("nodes");
      this.#pollFollowed();
      if (this.needsRing && this.ring?.epoch !== session.epoch) this.#pollRing();
      else this.#forget("ring");
    });
  }

  /** @param {string} session */
  #pollReport(session) {
    const interval = this.report?.change ? REPORT_INTERVAL_REBALANCING_MS : REPORT_INTERVAL_MS;
    const isDue = session !== this.#reported.session || performance.now() - this.#reported.time >= interval;
    if (!isDue && !this.#polls.get("cluster")?.error) return;
    this.#poll("cluster", async () => {
      this.report = await get("cluster", {}, REPORT_TIMEOUT_MS);
      this.#reported = { session, time: performance.now() };
    });
  }

  #pollFollowed() {
    const followed = this.#followed;
    if (!followed || !this.session?.can_watch) this.#forget("view");
    else if (performance.now() >= followed.due) {
      // Polls start when the session arrives, which can be a little early.
      followed.due = performance.now() + followed.intervalMs - SESSION_INTERVAL_MS / 2;
      this.#poll("view", () => followed.load(REPORT_TIMEOUT_MS));
    }
  }

  #pollRing() {
    this.#poll("ring", async () => {
      this.ring = await get("ring", {}, REPORT_TIMEOUT_MS);
    });
  }

  #pollSamples() {
    if (!this.session?.can_watch || this.#polls.get("session")?.error) return;
    this.#poll("nodes", async () => {
      await this.#fillGap();
      this.samples = await get("nodes", {}, REPORT_TIMEOUT_MS);
      const nodes = this.samples.nodes.map((sample) => {
        const { node, store, start, disk_bytes } = sample.status;
        return { node, store, start, disk_bytes, hints: hintsOf(sample), traffic: sample.traffic };
      });
      const time = Date.now();
      this.frames = [...this.frames.filter((frame) => time - frame.time <= KEPT_MS), { time, nodes }];
      this.history.update(this.frames, this.samples.latency_bounds_us);
    });
  }

  /** Fetches what the node recorded before the page was opened, or while it was hidden. */
  async #fillGap() {
    const [last, now] = [this.frames.at(-1)?.time ?? 0, Date.now()];
    if (now - last < GAP_MS) return;
    // Behind a load balancer, a node of an older release may answer.
    for (const { age_ms, nodes } of await get("history", {}, REPORT_TIMEOUT_MS).catch(() => [])) {
      // Frames that are close together would give an inexact rate.
      const time = now - age_ms;
      if (Math.min(age_ms, time - last) >= SAMPLE_INTERVAL_MS) this.frames.push({ time, nodes });
    }
  }

  /**
   * Clears the error of a poll that is no longer needed.
   * @param {string} name
   */
  #forget(name) {
    const poll = this.#polls.get(name);
    if (poll) poll.error = null;
    return null;
  }

  /**
   * @param {string} name
   * @param {() => Promise<void>} load
   */
  async #poll(name, load) {
    const poll = this.#polls.get(name) ?? { succeeded: null, error: null, isRunning: false };
    if (poll.isRunning || document.hidden || this.#isSignedOut) return;
    this.#polls.set(name, poll);
    poll.isRunning = true;
    try {
      await load();
      [poll.succeeded, poll.error] = [Date.now(), null];
    } catch (error) {
      poll.error = error instanceof Error ? error : new Error(String(error));
      // Each further request would open the browser's password dialog again.
      this.#isSignedOut ||= error instanceof ApiError && error.status === 401;
    }
    poll.isRunning = false;
    this.#onChange();
  }
}
