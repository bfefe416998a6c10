// Numbers, sizes and durations as text.

const WHOLE = new Intl.NumberFormat("en");
const ROUNDED = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });

/** @param {number} value */
export function whole(value) {
  return WHOLE.format(value);
}

/** @param {number} value */
export function rounded(value) {
  return ROUNDED.format(value);
}

/**
 * @param {number} value
 * @param {string} noun
 */
export function count(value, noun) {
  return `${whole(value)} ${noun}${value === 1 ? "" : "s"}`;
}

/** @param {number} value */
export function bytes(value) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, value)) / 10));
  return power ? `${(value / 1024 ** power).toFixed(1)}\u00a0${" KMGT"[power]}iB` : `${Math.round(value)}\u00a0B`;
}

/** @param {number} us */
export function micros(us) {
  if (us < 1e3) return `${Math.round(us)} µs`;
  return us < 1e6 ? `${rounded(us / 1e3)} ms` : `${rounded(us / 1e6)} s`;
}

/** @param {number} seconds */
export function duration(seconds) {
  const [s, m, h, d] = [
    Math.floor(seconds % 60),
    Math.floor(seconds / 60) % 60,
    Math.floor(seconds / 3600) % 24,
    Math.floor(seconds / 86400),
  ];
  if (d) return `${d}d${h ? ` ${h}h` : ""}`;
  if (h) return `${h}h${m ? ` ${m}m` : ""}`;
  return m ? `${m}m${s ? ` ${s}s` : ""}` : `${s}s`;
}

/** @param {number} ms Since 1970. */
export function clock(ms) {
  return new Date(ms).toLocaleTimeString();
}

/** A store that no node uses any more has the node ID 0. */
export function nodeName(/** @type {{ node: number, store: string }} */ member) {
  return member.node ? `Node ${member.node}` : `Store ${member.store.slice(0, 8)}`;
}
