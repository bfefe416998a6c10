// The buckets with their kind, key count and size.

import { get } from "./api.js";
import { databaseOf } from "./databases.js";
import { badge, bar, h, hint, patch, route, table, unavailable } from "./dom.js";
import { bytes, count, whole } from "./format.js";
import { toText } from "./names.js";

/** @import { Cluster } from "./cluster.js" */

const INTERVAL_MS = 5000;

/** @implements {View} */
export class BucketsView {
  /** @type {Keyspace | null} */
  #keyspace = null;
  element = h("div", { class: "stack tight buckets" });

  /** @param {Cluster} cluster */
  constructor(cluster) {
    this.cluster = cluster;
  }

  navigate() {
    this.#keyspace = null;
    this.cluster.follow(INTERVAL_MS, async (timeoutMs) => {
      this.#keyspace = await get("keyspace", {}, timeoutMs);
    });
  }

  update() {
    if (!this.#keyspace || !this.cluster.session?.can_watch)
      return patch(this.element, unavailable(this.cluster.session));
    const { buckets, total } = this.#keyspace;
    const summary =
      buckets.length < total
        ? `the ${whole(buckets.length)} of ${whole(total)} with the most keys`
        : count(total, "bucket");
    patch(
      this.element,
      h("div", { class: "row title" }, h("h2", {}, "Buckets ", h("small", {}, summary))),
      table(
        "Buckets",
        [
          ["Bucket", "data"],
          ["Redis database"],
          ["Kind"],
          ["Locality"],
          ["Replicas", "number"],
          ["Keys", "number"],
          ["With TTL", "number"],
          ["Size", "number"],
          ["Limit", "number"],
          ["At the limit"],
        ],
        buckets.map((bucket) => row(bucket, this.cluster.session)),
      ),
      hint("Sizes count one replica. Change a bucket with ", h("code", {}, "kv-cli bucket set"), "."),
    );
  }
}

/**
 * @param {BucketSummary} bucket
 * @param {Session | null} session
 */
function row(bucket, session) {
  const {
    name,
    kind,
    shards = 0,
    locality,
    replicas,
    keys,
    expiring,
    bytes: size,
    max_bytes: limit,
    eviction,
  } = bucket;
  const database = databaseOf(toText(name), session);
  const isFull = limit !== null && (size ?? 0) >= limit;
  const refusal = isFull ? badge("critical", "refusing writes") : "refuse writes";
  return [
    h("a", { href: route("keys", { bucket: toText(name) }) }, toText(name)),
    database === null ? "–" : String(database),
    shards > 1 ? `${kind}, ${shards} shards` : kind,
    locality,
    whole(replicas),
    keys === null ? "–" : whole(keys),
    expiring === null ? "–" : whole(expiring),
    size === null ? "–" : bytes(size),
    limit === null ? "–" : bar(bytes(limit), (size ?? 0) / limit),
    limit === null ? "–" : eviction ? `evict by ${eviction.toUpperCase()}` : refusal,
  ];
}
