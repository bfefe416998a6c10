// Requests to /ui/api on the node that served the page.

/** Longer than the node's default request timeout, whose error says more. */
const TIMEOUT_MS = 30_000;

export class ApiError extends Error {
  /**
   * @param {number} status Zero if there was no response.
   * @param {string} message
   */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/**
 * @param {string} path
 * @param {Record<string, string>} query The values are percent-encoded already. Empty ones are left out.
 */
export function url(path, query = {}) {
  const pairs = Object.entries(query).flatMap(([name, value]) => (value ? `${name}=${value}` : []));
  // A relative URL would inherit the credentials in the page's URL, which `fetch` refuses.
  return `${location.origin}${location.pathname}api/${path}${pairs.length ? "?" : ""}${pairs.join("&")}`;
}

/**
 * Returns the body of a successful response.
 * @param {string} address
 * @param {RequestInit} init
 */
export async function request(address, init, timeoutMs = TIMEOUT_MS) {
  const prepared = new Request(address, { ...init, signal: AbortSignal.timeout(timeoutMs) });
  try {
    const response = await fetch(prepared);
    const body = await response.text();
    if (response.ok) return body;
    // The first of several lines is for Riak's clients.
    const reason = body.trim().replace(response.status === 503 ? /^.*\n/ : "", "");
    throw new ApiError(response.status, reason || `The node responded with status ${response.status}.`);
  } catch (error) {
    if (error instanceof ApiError) throw error;
    const outcome = prepared.method === "GET" ? "" : " The change may or may not have been made; reload the key.";
    throw new ApiError(0, `The node is not responding.${outcome}`);
  }
}

/**
 * @template {keyof Responses} Path
 * @param {Path} path
 * @param {Record<string, string>} [query]
 * @param {number} [timeoutMs]
 * @returns {Promise<Responses[Path]>}
 */
export async function get(path, query, timeoutMs) {
  return JSON.parse(await request(url(path, query), {}, timeoutMs));
}

/**
 * @typedef {object} Responses
 * @property {Session} session
 * @property {ClusterReport} cluster
 * @property {Samples} nodes
 * @property {RecordedFrame[]} history
 * @property {ZonePair[]} zones
 * @property {Workload} workload
 * @property {Keyspace} keyspace
 * @property {IndexList} indexes
 * @property {SearchResult} search
 * @property {ElementPage} elements
 * @property {RingReport} ring
 * @property {KeyLocation} locate
 * @property {BucketList} buckets
 * @property {KeyPage} keys
 * @property {KeyDescription} key
 */
