// Which bucket is which Redis database.

import { h, hint, route } from "./dom.js";

/**
 * The number of the bucket's Redis database, or null if it is none.
 * @param {string} bucket
 * @param {Session | null} session
 */
export function databaseOf(bucket, session) {
  if (bucket === session?.database_zero) return 0;
  const number = Number(/^db([1-9]\d*)$/.exec(bucket)?.[1]);
  return number < (session?.databases ?? 0) ? number : null;
}

/**
 * Such as "db1 (Redis database 1)".
 * @param {string} bucket
 * @param {Session | null} session
 */
export function bucketLabel(bucket, session) {
  const database = databaseOf(bucket, session);
  return database === null ? bucket : `${bucket} (Redis database ${database})`;
}

/**
 * Says which database the bucket is. If its name only resembles a database's, this links to the right bucket.
 * @param {string} bucket
 * @param {Session | null} session
 */
export function databaseNote(bucket, session) {
  if (!session?.database_zero) return null;
  const database = databaseOf(bucket, session);
  if (database !== null) return hint(`Bucket ${bucket} is Redis database ${database}.`);
  const meant = bucket === "default" ? 0 : Number(/^(?:db)?(\d+)$/i.exec(bucket)?.[1]);
  if (!(meant < (session.databases ?? 0))) return hint(`Bucket ${bucket} is not a Redis database.`);
  const name = meant ? `db${meant}` : session.database_zero;
  return h(
    "p",
    { class: bucket === "default" ? "muted" : "message warning" },
    `Redis clients do not see bucket ${bucket}. Redis database ${meant} is bucket `,
    h("a", { href: route("keys", { bucket: name }) }, name),
    ".",
  );
}
