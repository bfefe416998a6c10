// The key browser: a list by bucket and prefix, next to the open key.

import { get } from "./api.js";
import { button, errorMessage, field, fill, form, h, nameInput, route } from "./dom.js";
import { count } from "./format.js";
import { KeyPanel } from "./key.js";
import { fromText, toText } from "./names.js";

/** Keys to load before the user must ask for more. */
const BATCH = 200;
const COLLATOR = new Intl.Collator("en", { numeric: true });

/** @typedef {{ bucket: string, prefix: string, names: Set<string>, cursor: string | null }} Listing */

/** @implements {View} */
export class KeysView {
  #bucket = nameInput({ list: "buckets", placeholder: "default" });
  #buckets = h("datalist", { id: "buckets" });
  #prefix = nameInput();
  #key = nameInput({ required: true });
  #list = h("ul", { class: "keys", "aria-label": "Keys" });
  #status = h("div", { class: "muted", role: "status" });
  #more = button("Load more", () => this.#load());
  #panel = new KeyPanel((bucket, key, exists) => this.#onKeyChanged(bucket, key, exists));
  /** @type {Listing} */
  #listing = { bucket: "", prefix: "", names: new Set(), cursor: null };
  #openKey = "";

  constructor() {
    const filter = h(
      "div",
      { class: "fields" },
      field("Bucket", this.#bucket),
      field("Prefix", this.#prefix),
      h("button", {}, "List"),
    );
    const open = h("div", { class: "fields" }, field("Open or create a key", this.#key), h("button", {}, "Open"));
    const go = (/** @type {string} */ key) => {
      const hash = route("keys", { bucket: this.#bucket.value, prefix: this.#prefix.value, key });
      if (!key) this.#listing.bucket = "";
      if (hash === location.hash) this.navigate(new URLSearchParams(hash.slice(hash.indexOf("?"))));
      else location.hash = hash;
    };
    const footer = h("div", { class: "row" }, this.#status, this.#more);
    this.element = h(
      "div",
      { class: "columns browser" },
      h(
        "section",
        { class: "card stack tight", "aria-label": "Key list" },
        form(() => go(""), filter, this.#buckets),
        this.#list,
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

  update() {}

  /** @param {URLSearchParams} parameters */
  navigate(parameters) {
    const [bucket, prefix] = [parameters.get("bucket") || "default", parameters.get("prefix") ?? ""];
    // The browser suggests only the buckets that contain the input's text, so the default stays a placeholder.
    [this.#bucket.value, this.#prefix.value] = [bucket === "default" ? "" : bucket, prefix];
    this.#openKey = this.#key.value = parameters.get("key") ?? "";
    if (bucket !== this.#listing.bucket || prefix !== this.#listing.prefix) {
      this.#listing = { bucket, prefix, names: new Set(), cursor: "" };
      this.#showList();
      this.#load();
      this.#loadBuckets();
    }
    this.#markOpenKey();
    this.#panel.open(bucket, this.#openKey);
  }

  async #loadBuckets() {
    // The names are only suggestions, and the key list reports the same errors.
    const found = await get("buckets").catch(() => null);
    fill(this.#buckets, ...(found?.buckets ?? []).map((name) => h("option", { value: toText(name) })));
  }

  async #load() {
    const listing = this.#listing;
    const wanted = listing.names.size + BATCH;
    this.#more.hidden = true;
    fill(this.#status, "Listing…");
    try {
      while (listing.cursor !== null && listing.names.size < wanted) {
        const query = { bucket: fromText(listing.bucket), prefix: fromText(listing.prefix), cursor: listing.cursor };
        const page = await get("keys", query);
        if (listing !== this.#listing) return;
        for (const name of page.keys) listing.names.add(toText(name));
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
    fill(this.#list, ...[...names].sort(COLLATOR.compare).map((name) => h("li", {}, link(name))));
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
   * @param {boolean} exists
   */
  #onKeyChanged(bucket, key, exists) {
    const [listing, name] = [this.#listing, toText(fromText(key))];
    if (bucket !== listing.bucket || !name.startsWith(listing.prefix) || listing.names.has(name) === exists) return;
    if (exists) listing.names.add(name);
    else listing.names.delete(name);
    this.#showList();
    if (listing.cursor === null) fill(this.#status, count(listing.names.size, "key"));
  }
}
