// The transactional buckets of the overview, and on request their shards.

import { badge, h, nodeLink, patch, table } from "./dom.js";
import { bytes, whole } from "./format.js";

/** @import { Column } from "./dom.js" */

/** @type {Column[]} */
const COLUMNS = [["Leader"], ["Voters", "number"], ["Lag", "number"], ["Keys", "number"], ["Data", "number"]];

export class TransactionalBuckets {
  #buckets = h("div");
  #shards = h("div");
  #details = h("details", {}, h("summary", {}, "Shards"), this.#shards);
  element = h("section", {}, h("h2", {}, "Transactional buckets"), this.#buckets, this.#details);

  /**
   * @param {Group[]} totals
   * @param {Shard[]} all
   */
  update(totals, all) {
    const shardsOf = (/** @type {Group} */ total) => all.filter(({ group }) => group.bucket === total.bucket);
    const rows = totals.map((total) => bucketRow(total, shardsOf(total)));
    this.element.hidden = !totals.length;
    patch(this.#buckets, rows.length > 0 && table("Transactional buckets", [["Bucket"], ...COLUMNS], rows));
    const shards = totals.map(shardsOf).flatMap((own) => (own.length > 1 ? own : []));
    this.#details.hidden = !shards.length;
    patch(this.#shards, shards.length > 0 && shardTable(shards));
  }
}

/**
 * @param {Group} total
 * @param {Shard[]} shards
 */
function bucketRow(total, shards) {
  const name = h("strong", {}, total.bucket);
  if (shards.length <= 1) return [name, leader(total), ...figures(total)];
  const led = shards.filter(({ group }) => group.leader !== null).length;
  const text = `${led} of ${shards.length} shards`;
  return [name, led < shards.length ? badge("critical", text) : text, ...figures(total)];
}

/** @param {Shard[]} shards */
function shardTable(shards) {
  const rows = shards.map(({ shard, slots, commands_per_s, group }) => [
    h("strong", {}, `${group.bucket} ${shard}`),
    `${slots.first}–${slots.last}`,
    leader(group),
    ...figures(group),
    whole(commands_per_s),
  ]);
  return table("Shards", [["Shard"], ["Slots"], ...COLUMNS, ["Commands/s", "number"]], rows);
}

/** @param {Group} group */
function leader(group) {
  return group.leader === null ? badge("critical", "none") : nodeLink(group.leader);
}

/** @param {Group} group */
function figures(group) {
  if (group.leader === null) return ["–", "–", "–", "–"];
  return [`${group.voters} of ${group.replicas}`, whole(group.lag), whole(group.keys), bytes(group.bytes)];
}
