// Turns the nodes' counters into the rates and percentiles of the last 15 minutes.

export const KEPT_MS = 900_000;
/** Frames that are further apart leave a gap. A node records one every 10 seconds. */
export const GAP_MS = 15_000;

/** @typedef {"reads" | "writes" | "errors" | `${"read" | "write"}P${50 | 99}` | "hints" | "disk"} Metric */
/** @typedef {{ time: number } & Partial<Record<Metric, number>>} Point */
/** @typedef {{ time: number, nodes: Counters[] }} Frame */

export class History {
  /** @type {Point[]} */
  points = [];
  /** @type {Map<string, number>} Requests per second, by store. */
  rates = new Map();
  /** @type {Map<string, Counters>} */
  #previous = new Map();
  #node;

  /** @param {number} [node] Without it, all nodes are added up. */
  constructor(node) {
    this.#node = node;
  }

  /**
   * Adds the frames that are new.
   * @param {Frame[]} frames
   * @param {number[]} bounds
   */
  update(frames, bounds) {
    const last = this.points.at(-1)?.time ?? 0;
    for (const { time, nodes } of frames.filter((frame) => frame.time > last)) {
      this.#add({ time, nodes: nodes.filter(({ node }) => node === (this.#node ?? node)) }, bounds);
    }
  }

  /**
   * @param {Frame} frame
   * @param {number[]} bounds
   */
  #add({ time, nodes }, bounds) {
    const elapsedMs = time - (this.points.at(-1)?.time ?? time);
    const isContinuous = elapsedMs > 0 && elapsedMs < GAP_MS;
    const [reads, writes] = [bounds.map(() => 0), bounds.map(() => 0)];
    const perSecond = (/** @type {number} */ requests) => (requests * 1000) / elapsedMs;
    let errors = 0;
    this.rates.clear();
    for (const { store, start, traffic } of isContinuous ? nodes : []) {
      const before = this.#previous.get(store);
      // A restart resets the counters.
      if (before?.start !== start) continue;
      const requests =
        addChanges(reads, traffic.reads, before.traffic.reads) +
        addChanges(writes, traffic.writes, before.traffic.writes);
      errors += traffic.errors - before.traffic.errors;
      this.rates.set(store, perSecond(requests));
    }
    if (elapsedMs >= GAP_MS) this.points.push({ time: time - 1 });
    const rates = { reads: perSecond(sum(reads)), writes: perSecond(sum(writes)), errors: perSecond(errors) };
    const levels = { hints: sum(nodes.map((node) => node.hints)), disk: sum(nodes.map((node) => node.disk_bytes)) };
    this.points.push({
      time,
      ...(this.rates.size ? rates : {}),
      readP50: quantile(reads, bounds, 0.5),
      readP99: quantile(reads, bounds, 0.99),
      writeP50: quantile(writes, bounds, 0.5),
      writeP99: quantile(writes, bounds, 0.99),
      ...(nodes.length ? levels : {}),
    });
    this.points = this.points.filter((point) => time - point.time <= KEPT_MS);
    this.#previous = new Map(nodes.map((node) => [node.store, node]));
  }
}

/** @param {Sample} sample */
export function hintsOf(sample) {
  return sum(sample.status.hints.map(([, hints]) => hints));
}

/** @param {number[]} values */
export function sum(values) {
  return values.reduce((total, value) => total + value, 0);
}

/**
 * Adds each bucket's increase to `totals`, and returns the increase of all.
 * @param {number[]} totals
 * @param {number[]} now
 * @param {number[]} before
 */
function addChanges(totals, now, before) {
  totals.forEach((total, i) => {
    totals[i] = total + (now[i] ?? 0) - (before[i] ?? 0);
  });
  return sum(now) - sum(before);
}

/**
 * Interpolates within a bucket. Undefined without requests.
 * @param {number[]} counts
 * @param {number[]} bounds
 * @param {number} fraction
 */
function quantile(counts, bounds, fraction) {
  let rank = sum(counts) * fraction;
  for (const [i, count] of counts.entries()) {
    const lower = bounds[i - 1] ?? 0;
    if (count > 0 && rank <= count) return lower + (((bounds[i] ?? lower) - lower) * rank) / count;
    rank -= count;
  }
  return undefined;
}
