// The key browser: a list by bucket and prefix or pattern, next to the open key.

import { get } from "./api.js";
import { databaseNote, databaseOf } from "./databases.js";
import { badge, button, errorMessage, field, fill, form, h, nameInput, patch, route } from "./dom.js";
import { bytes, clock, count, duration } from "./format.js";
import { KeyPanel } from "./key.js";
import { fromPattern, fromText, toText } from "./names.js";
import { COLUMNS } from "./value.js";

/** @import { Cluster } from "./cluster.js" */

/** Keys to load before the user must ask for more. */
const BATCH = 200;
/** A prefix with one of these is a glob pattern. */
const WILDCARD = /[*?[]/;
const COLLATOR = new Intl.Collator("en", { numeric: true });
/** @type {Record<string, string>} */
const TYPE_NAMES = { "ReJSON-RL": "JSON", "MBbloom--": "Bloom" };

/** @typedef {{ bucket: string, prefix: string, names: Map<string, KeyDetails | null>, cursor: string | null }} Listing */

/** @implements {View} */
export class KeysView {
  #bucket = nameInput({ list: "buckets", placeholder: "default" });
  #buckets = h("datalist", { id: "buckets" });
  #database = h("div");
  #prefix = nameInput({ placeholder: "*" });
  #key = nameInput({ required: true });
  #list = h("ul", { class: "keys", "aria-label": "Keys" });
  #status = h("div", { class: "muted", role: "status" });
  #age = h("span", { class: "muted" });
  #more = button("Load more", () => this.#load());
  #panel = new KeyPanel((bucket, key, details) => this.#onKeyChanged(bucket, key, details));
  /** @type {Listing} */
  #listing = { bucket: "", prefix: "", names: new Map(), cursor: null };
  #openKey = "";

  /** @param {Cluster} cluster */
  constructor(cluster) {
    this.cluster = cluster;
    const filter = h(
      "div",
      { class: "fields" },
      field("Bucket", this.#bucket),
      field("Prefix or pattern", this.#prefix),
      h("button", {}, "List"),
    );
    const open = h("div", { class: "fields" }, field("Open or create a key", this.#key), h("button", {}, "Open"));
    const go = (/** @type {string} */ key) => {
      const hash = route("keys", { bucket: this.#bucket.value, prefix: this.#prefix.value, key });
      if (!key) this.#listing.bucket = "";
      if (hash === location.hash) this.navigate(new URLSearchParams(hash.slice(hash.indexOf("?"))));
      else location.hash = hash;
    };
    const headings = h(
      "div",
      { class: "headings", "aria-hidden": "true" },
      ...["Key", "Type", "Size", "TTL"].map((text) => h("span", {}, text)),
    );
    const footer = h("div", { class: "row" }, this.#status, this.#age, this.#more);
    this.element = h(
      "div",
      { class: "columns browser" },
      h(
        "section",
        { class: "card stack tight", "aria-label": "Key list" },
        form(() => go(""), filter, this.#buckets),
        this.#database,
        h("div", { class: "listing" }, headings, this.#list),
        footer,
      ),
      h(
        "section",
        { class: "card stack tight", "aria-label": "Key" },
        form(() => go(this.#key.value), open),
        this.#panel.element,
      ),
    );
    this.#list.addEventListener("keydown", (event) => this.#moveFocus(event));
  }

  update() {
    const { session } = this.cluster;
    patch(this.#database, databaseNote(this.#listing.bucket, session));
    this.#panel.update(session);
  }

  /** @param {URLSearchParams} parameters */
  navigate(parameters, isEntering = false) {
    const [bucket, prefix] = [parameters.get("bucket") || "default", parameters.get("prefix") ?? ""];
    // The browser suggests only the buckets that contain the input's text, so the default stays a placeholder.
    [this.#bucket.value, this.#prefix.value] = [bucket === "default" ? "" : bucket, prefix];
    this.#openKey = this.#key.value = parameters.get("key") ?? "";
    if (isEntering || bucket !== this.#listing.bucket || prefix !== this.#listing.prefix) {
      this.#listing = { bucket, prefix, names: new Map(), cursor: "" };
      fill(this.#age, `· listed at ${clock(Date.now())}`);
      this.#showList();
      this.#load();
      this.#loadBuckets();
    }
    this.#markOpenKey();
    this.#panel.open(bucket, this.#openKey);
    this.update();
  }

  async #loadBuckets() {
    // The names are only suggestions, and the key list reports the same errors.
    const found = await get("buckets").catch(() => null);
    const option = (/** @type {string} */ name) => {
      const database = databaseOf(name, this.cluster.session);
      return h("option", { value: name, label: database !== null && `Redis database ${database}` });
    };
    fill(this.#buckets, ...(found?.buckets ?? []).map(toText).map(option));
  }

  async #load() {
    const listing = this.#listing;
    const isPattern = WILDCARD.test(listing.prefix);
    const filter = { [isPattern ? "pattern" : "prefix"]: (isPattern ? fromPattern : fromText)(listing.prefix) };
    const wanted = listing.names.size + BATCH;
    this.#more.hidden = true;
    fill(this.#status, "Listing…");
    try {
      while (listing.cursor !== null && listing.names.size < wanted) {
        const query = { bucket: fromText(listing.bucket), ...filter, details: "true", cursor: listing.cursor };
        const page = await get("keys", query);
        if (listing !== this.#listing) return;
        for (const [i, name] of page.keys.entries()) listing.names.set(toText(name), page.details?.[i] ?? null);
        listing.cursor = page.cursor;
        this.#showList();
        const found = count(listing.names.size, "key");
        const partial = `Partial list: ${found} from ${page.partitions_done} of ${count(page.partitions, "partition")}`;
        fill(this.#status, page.cursor === null ? found : partial);
      }
    } catch (error) {
      if (listing === this.#listing) fill(this.#status, errorMessage(error));
    }
    if (listing === this.#listing) this.#more.hidden = !listing.cursor;
  }

  #showList() {
    const { bucket, prefix, names } = this.#listing;
    const link = (/** @type {string} */ key) => h("a", { href: route("keys", { bucket, prefix, key }) }, key);
    const item = (/** @type {string} */ key) => h("li", {}, link(key), ...detailCells(names.get(key)));
    fill(this.#list, ...[...names.keys()].sort(COLLATOR.compare).map(item));
    this.#markOpenKey();
  }

  /** The list is one tab stop, and the arrow keys move within it. */
  #markOpenKey() {
    const links = [...this.#list.querySelectorAll("a")];
    const open = links.find((link) => link.textContent === this.#openKey);
    for (const link of links) {
      link.setAttribute("aria-current", String(link === open));
      link.tabIndex = link === (open ?? links[0]) ? 0 : -1;
    }
  }

  /** @param {KeyboardEvent} event */
  #moveFocus(event) {
    const item = event.target instanceof Element ? event.target.parentElement : null;
    const { firstElementChild: Home, lastElementChild: End } = this.#list;
    const next = { ArrowDown: item?.nextElementSibling, ArrowUp: item?.previousElementSibling, Home, End }[event.key];
    if (!next) return;
    event.preventDefault();
    next.querySelector("a")?.focus();
  }

  /**
   * @param {string} bucket
   * @param {string} key
   * @param {KeyDetails | null} details Null if the key has no value.
   */
  #onKeyChanged(bucket, key, details) {
    const [listing, name] = [this.#listing, toText(fromText(key))];
    if (bucket !== listing.bucket) return;
    const link = [...this.#list.querySelectorAll("a")].find((link) => link.textContent === name);
    // Only the node matches patterns, so a new key appears in such a list when it is loaded again.
    if (!link && (!details || WILDCARD.test(listing.prefix) || !name.startsWith(listing.prefix))) return;
    if (details) listing.names.set(name, details);
    else listing.names.delete(name);
    if (details && link?.parentElement) patch(link.parentElement, link.cloneNode(true), ...detailCells(details));
    else this.#showList();
    if (listing.cursor === null) fill(this.#status, count(listing.names.size, "key"));
  }
}

/** @param {KeyDetails | null | undefined} details */
function detailCells(details) {
  if (!details) return [];
  const { type, size, ttl_ms: ttlMs, siblings } = details;
  return [
    h("span", {}, siblings > 1 ? badge("warning", "siblings") : (TYPE_NAMES[type] ?? type)),
    h("span", {}, type in COLUMNS ? count(size, "item") : bytes(size)),
    h("span", {}, ttlMs === null ? "–" : duration(Math.ceil(ttlMs / 1000))),
  ];
}
