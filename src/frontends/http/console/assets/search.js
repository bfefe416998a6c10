// The search indexes, and a form that runs a query.

import { get } from "./api.js";
import { badge, errorMessage, field, fill, form, h, hint, nameInput, patch, route, table, unavailable } from "./dom.js";
import { bytes, count, whole } from "./format.js";
import { toText } from "./names.js";

/** @import { Cluster } from "./cluster.js" */
/** @import { Column } from "./dom.js" */

const INTERVAL_MS = 2000;

/** @implements {View} */
export class SearchView {
  /** @type {IndexReport[] | null} */
  #indexes = null;
  #list = h("div");
  #results = h("div", { class: "stack tight", "aria-live": "polite" });
  #bucket = nameInput({ required: "" });
  #index = nameInput({ required: "" });
  #query = nameInput({ required: "", size: 40 });
  /** Only the response to the latest search is shown. */
  #searches = 0;

  /** @param {Cluster} cluster */
  constructor(cluster) {
    this.cluster = cluster;
    const inputs = [field("Bucket", this.#bucket), field("Index", this.#index), field("Query", this.#query)];
    const controls = form(() => this.#search(), ...inputs, h("button", { type: "submit" }, "Search"));
    controls.className = "row";
    this.element = h("div", { class: "stack tight" }, h("h2", {}, "Indexes"), this.#list, controls, this.#results);
  }

  /** @param {URLSearchParams} parameters */
  navigate(parameters) {
    this.cluster.follow(INTERVAL_MS, async (timeoutMs) => {
      this.#indexes = await get("indexes", {}, timeoutMs);
    });
    this.#bucket.value = parameters.get("bucket") ?? "default";
    this.#index.value = parameters.get("index") ?? "";
    this.#query.value = "*";
    this.#search();
  }

  update() {
    if (!this.#indexes) return patch(this.#list, unavailable(this.cluster.session));
    if (!this.#indexes.length) return patch(this.#list, hint("No index. Create one with ", h("code", {}, "FT.CREATE")));
    /** @type {Column[]} */
    const columns = [
      ["Index", "data"],
      ["Bucket", "data"],
      ["State"],
      ["Documents", "number"],
      ["Invalid", "number"],
      ["Size", "number"],
    ];
    patch(this.#list, table("Indexes", columns, this.#indexes.map(indexRow)));
  }

  async #search() {
    const search = ++this.#searches;
    if (!this.#index.value) return fill(this.#results);
    const bucket = this.#bucket.value;
    const query = {
      bucket: encodeURIComponent(bucket),
      index: encodeURIComponent(this.#index.value),
      query: encodeURIComponent(this.#query.value),
    };
    fill(this.#results, hint("Searching…"));
    const content = await get("search", query).then(
      (result) => results(bucket, result),
      (error) => [errorMessage(error)],
    );
    if (search === this.#searches) fill(this.#results, ...content);
  }
}

/** @param {IndexReport} report */
function indexRow({ bucket, name, usage }) {
  const link = h("a", { href: route("search", { bucket, index: name }) }, name);
  if (!usage) return [link, bucket, badge("critical", "a shard has not reported it"), "–", "–", "–"];
  const state = usage.unbuilt ? `building, ${Math.floor(100 - 100 * usage.unbuilt)}%` : "ready";
  return [link, bucket, state, whole(usage.documents), whole(usage.failures), bytes(usage.bytes)];
}

/**
 * @param {string} bucket
 * @param {SearchResult} result
 */
function results(bucket, { total, rows }) {
  const summary = hint(rows.length < total ? `The first ${rows.length} of ` : "", count(total, "document"));
  const cells = rows.map(({ name, fields }) => [
    h("a", { href: route("keys", { bucket, key: toText(name) }) }, toText(name)),
    h("div", {}, ...fields.map((pair) => h("div", {}, pair.join(": ")))),
  ]);
  /** @type {Column[]} */
  const columns = [
    ["Key", "data"],
    ["Fields", "data"],
  ];
  return rows.length ? [summary, table("Results", columns, cells)] : [summary];
}
