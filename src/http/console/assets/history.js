// Turns the nodes' counters into the rates and percentiles of the last few minutes.

const KEPT_MS = 300_000;
/** Samples that are further apart, as when the page was hidden, leave a gap. */
const GAP_MS = 10_000;

/** @typedef {"reads" | "writes" | "errors" | `${"read" | "write"}P${50 | 99}` | "hints" | "disk"} Metric */
/** @typedef {{ time: number } & Partial<Record<Metric, number>>} Point */

export class History {
  /** @type {Point[]} */
  points = [];
  /** @type {Map<string, number>} Requests per second, by store. */
  rates = new Map();
  /** @type {Map<string, Sample>} */
  #previous = new Map();

  /**
   * @param {Samples} samples
   * @param {number} time
   */
  add({ nodes, latency_bounds_us: bounds }, time) {
    const elapsedMs = time - (this.points.at(-1)?.time ?? time);
    const isContinuous = elapsedMs > 0 && elapsedMs < GAP_MS;
    const [reads, writes] = [bounds.map(() => 0), bounds.map(() => 0)];
    const perSecond = (/** @type {number} */ requests) => (requests * 1000) / elapsedMs;
    let errors = 0;
    this.rates.clear();
    for (const { status, traffic } of isContinuous ? nodes : []) {
      const before = this.#previous.get(status.store);
      // A restart resets the counters.
      if (before?.status.start !== status.start) continue;
      const requests =
        addChanges(reads, traffic.reads, before.traffic.reads) +
        addChanges(writes, traffic.writes, before.traffic.writes);
      errors += traffic.errors - before.traffic.errors;
      this.rates.set(status.store, perSecond(requests));
    }
    if (elapsedMs >= GAP_MS) this.points.push({ time: time - 1 });
    const rates = { reads: perSecond(sum(reads)), writes: perSecond(sum(writes)), errors: perSecond(errors) };
    this.points.push({
      time,
      ...(isContinuous ? rates : {}),
      readP50: quantile(reads, bounds, 0.5),
      readP99: quantile(reads, bounds, 0.99),
      writeP50: quantile(writes, bounds, 0.5),
      writeP99: quantile(writes, bounds, 0.99),
      hints: sum(nodes.map(hintsOf)),
      disk: sum(nodes.map((node) => node.status.disk_bytes)),
    });
    this.points = this.points.filter((point) => time - point.time <= KEPT_MS);
    this.#previous = new Map(nodes.map((node) => [node.status.store, node]));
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
