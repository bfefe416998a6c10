// The search indexes, and a form that runs a query.

import { get } from "./api.js";
import { bucketLabel } from "./databases.js";
import {
  badge,
  errorMessage,
  field,
  fieldList,
  fill,
  form,
  h,
  hint,
  nameInput,
  patch,
  route,
  table,
  unavailable,
} from "./dom.js";
import { bytes, count, whole } from "./format.js";
import { fromPlain, toText } from "./names.js";

/** @import { Cluster } from "./cluster.js" */
/** @import { Column } from "./dom.js" */

const INTERVAL_MS = 2000;

/** @implements {View} */
export class SearchView {
  /** @type {IndexList | null} */
  #indexes = null;
  #list = h("div", { class: "stack tight" });
  #results = h("div", { class: "stack tight", "aria-live": "polite" });
  #bucket = nameInput({ placeholder: "default" });
  #index = nameInput({ required: "" });
  #query = nameInput({ required: "", size: 40 });
  /** Only the response to the latest search is shown. */
  #searches = 0;

  /** @param {Cluster} cluster */
  constructor(cluster) {
    this.cluster = cluster;
    const inputs = [field("Bucket", this.#bucket), field("Index", this.#index), field("Query", this.#query)];
    const controls = form(() => this.#submit(), ...inputs, h("button", { type: "submit" }, "Search"));
    controls.className = "fields";
    this.element = h("div", { class: "stack tight" }, h("h2", {}, "Indexes"), this.#list, controls, this.#results);
  }

  /** @param {URLSearchParams} parameters */
  navigate(parameters) {
    this.cluster.follow(INTERVAL_MS, async (timeoutMs) => {
      this.#indexes = await get("indexes", {}, timeoutMs);
    });
    this.#bucket.value = parameters.get("bucket") ?? "";
    this.#index.value = parameters.get("index") ?? "";
    this.#query.value = parameters.get("query") ?? "*";
    this.#search();
  }

  update() {
    const { session } = this.cluster;
    this.#bucket.placeholder = session?.database_zero ?? "default";
    if (!this.#indexes) return patch(this.#list, unavailable(session));
    const { indexes, unanswered } = this.#indexes;
    if (!indexes.length && !unanswered.length) {
      return patch(this.#list, hint("No index. Create one with ", h("code", {}, "FT.CREATE")));
    }
    /** @type {Column[]} */
    const columns = [
      ["Index", "data"],
      ["Bucket", "data"],
      ["State"],
      ["Documents", "number"],
      ["Invalid", "number"],
      ["Size", "number"],
    ];
    const names = `${unanswered.length > 1 ? "buckets" : "bucket"} ${unanswered.join(", ")}`;
    const warning = `No answer from ${names}, whose indexes are unknown. The overview shows the cluster's problems.`;
    const rows = indexes.map((index) => indexRow(index, session));
    patch(
      this.#list,
      h("div", {}, unanswered.length > 0 && h("p", { class: "message warning" }, warning)),
      rows.length > 0 && table("Indexes", columns, rows),
    );
  }

  /** The URL keeps the query, so that Back returns to it. */
  #submit() {
    const bucket = this.#bucket.value || this.#bucket.placeholder;
    const hash = route("search", { bucket, index: this.#index.value, query: this.#query.value });
    if (hash === location.hash) this.#search();
    else location.hash = hash;
  }

  async #search() {
    const search = ++this.#searches;
    if (!this.#index.value) return fill(this.#results);
    const bucket = this.#bucket.value || this.#bucket.placeholder;
    const query = {
      bucket: encodeURIComponent(bucket),
      index: encodeURIComponent(this.#index.value),
      query: encodeURIComponent(this.#query.value),
    };
    fill(this.#results, hint("Searching…"));
    const content = await get("search", query).then(
      (result) => results(toText(fromPlain(bucket)), result),
      (error) => [errorMessage(error)],
    );
    if (search === this.#searches) fill(this.#results, ...content);
  }
}

/**
 * @param {IndexReport} report
 * @param {Session | null} session
 */
function indexRow({ bucket, name, usage }, session) {
  const place = bucketLabel(bucket, session);
  const link = h("a", { href: route("search", { bucket, index: name }) }, name);
  if (!usage) return [link, place, badge("critical", "a shard has not reported it"), "–", "–", "–"];
  const state = usage.unbuilt ? `building, ${Math.floor(100 - 100 * usage.unbuilt)}%` : "ready";
  return [link, place, state, whole(usage.documents), whole(usage.failures), bytes(usage.bytes)];
}

/**
 * @param {string} bucket
 * @param {SearchResult} result
 */
function results(bucket, { total, rows }) {
  const summary = hint(rows.length < total ? `The first ${rows.length} of ` : "", count(total, "document"));
  const cells = rows.map(({ name, fields, field_count }) => [
    h("a", { href: route("keys", { bucket, key: toText(name) }) }, toText(name)),
    fieldList(fields, field_count),
  ]);
  /** @type {Column[]} */
  const columns = [
    ["Key", "data"],
    ["Fields", "data"],
  ];
  return rows.length ? [summary, table("Results", columns, cells)] : [summary];
}
