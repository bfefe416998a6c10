// The open key: its values, and the actions that change it.

import { get, request, url } from "./api.js";
import { bucketLabel } from "./databases.js";
import { button, errorMessage, field, fill, h, hint, patch, refusal, route, select } from "./dom.js";
import { editor } from "./editor.js";
import { Elements } from "./elements.js";
import { fromText } from "./names.js";
import { showValue } from "./value.js";

/** @import { Child } from "./dom.js" */

const SIZES = { "": "default", one: "one", quorum: "quorum", all: "all" };

export class KeyPanel {
  #quorums = {
    r: select(SIZES),
    w: select(SIZES),
    pr: select(SIZES),
    pw: select(SIZES),
    sloppy_quorum: select({ "": "default", true: "allowed", false: "refused" }),
  };
  #heading = h("h2", { class: "name", tabindex: -1 });
  #place = h("div", { class: "muted" });
  #message = h("div", { role: "status" });
  #content = h("fieldset", { class: "stack tight" });
  /** @type {Elements | null} Outlives a change, so that its page stays open. */
  #elements = null;
  #bucket = "";
  #key = "";
  /** Identifies the latest request, so that the response to an earlier one is ignored. */
  #turn = 0;

  /** @param {(bucket: string, key: string, details: KeyDetails | null) => void} onChange */
  constructor(onChange) {
    this.onChange = onChange;
    const { r, w, pr, pw, sloppy_quorum } = this.#quorums;
    const sizes = [field("R", r), field("W", w), field("PR", pr), field("PW", pw), field("Fallbacks", sloppy_quorum)];
    const options = h("details", {}, h("summary", {}, "Quorum options"), h("div", { class: "fields" }, ...sizes));
    this.element = h(
      "div",
      { class: "stack tight" },
      this.#heading,
      this.#place,
      this.#message,
      this.#content,
      options,
    );
  }

  /** @param {Session | null} session */
  update(session) {
    patch(this.#place, this.#key && `in bucket ${bucketLabel(this.#bucket, session)}`);
  }

  /**
   * @param {string} bucket
   * @param {string} key
   */
  async open(bucket, key) {
    [this.#bucket, this.#key, this.#elements] = [bucket, key, null];
    this.#turn += 1;
    fill(this.#heading, key);
    fill(this.#message);
    this.#show(hint(key ? "Reading…" : "Select a key from the list, or type a name to open or create one."));
    if (!key) return;
    this.#heading.focus();
    await this.#read();
  }

  get #query() {
    const quorums = Object.entries(this.#quorums).map(([name, control]) => [name, control.value]);
    return { ...Object.fromEntries(quorums), bucket: fromText(this.#bucket), key: fromText(this.#key) };
  }

  /** @param {Child[]} children */
  #show(...children) {
    const hadFocus = this.#content.contains(document.activeElement) || this.#content.disabled;
    this.#content.disabled = false;
    fill(this.#content, ...children);
    if (hadFocus) this.#heading.focus();
  }

  async #read() {
    const turn = ++this.#turn;
    const described = await get("key", { ...this.#query, paged: "true" }).catch((/** @type {Error} */ error) => error);
    if (turn !== this.#turn) return;
    if (!(described instanceof Error)) {
      const [newest] = described.values;
      this.onChange(this.#bucket, this.#key, newest ? { ...newest, siblings: described.values.length } : null);
      this.#showKey(described);
      return;
    }
    this.#show(errorMessage(described), h("div", { class: "row" }, this.#reloadButton()));
  }

  /** A collection stays at its page. */
  #reload() {
    fill(this.#message);
    this.#heading.focus();
    this.#content.disabled = true;
    this.#read();
  }

  #reloadButton() {
    return button("Reload", () => this.#reload());
  }

  /** @param {KeyDescription} key */
  #showKey(key) {
    const { values, can_write: canWrite } = key;
    const strings = values.filter((value) => value.type === "string");
    const hasSiblings = values.length > 1;
    const cards = values.map((value, i) => {
      const vtag = value.type === "string" ? value.vtag : "";
      const download = h(
        "a",
        { class: "button", href: url("download", { ...this.#query, vtag }), download: this.#key },
        "Download",
      );
      const actions = value.type === "string" && canWrite ? this.#valueActions(key, value) : [];
      const elements = "rows" in value && !hasSiblings ? this.#elementsOf(value) : undefined;
      const title = hasSiblings && h("h3", {}, `Sibling ${i + 1}`, i === 0 && h("small", {}, " newest"));
      const attributes = { class: "value stack tight", "aria-label": hasSiblings && `Sibling ${i + 1}` };
      return h(
        "article",
        attributes,
        title,
        ...showValue(value, strings, elements?.show(value.size, canWrite)),
        h("div", { class: "row" }, ...actions, download),
      );
    });
    const conflict = `Concurrent writes left ${values.length} siblings. The lines that differ are marked. `;
    const remedy = "Keep one sibling, or edit one into a merged value.";
    const locate = h(
      "a",
      { class: "button", href: route("ring", { bucket: this.#bucket, key: this.#key }) },
      "Show replicas",
    );
    const remove = canWrite && values.length > 0 && button("Delete", () => this.#confirmDelete(key), "danger");
    this.#show(
      hasSiblings && h("p", { class: "message warning" }, conflict, remedy),
      values.length ? h("div", { class: hasSiblings ? "siblings" : "" }, ...cards) : hint("This key has no value."),
      canWrite && !values.length && this.#editor(key, null, null),
      h("div", { class: "row footer" }, this.#reloadButton(), locate, remove),
    );
  }

  /** @param {CollectionValue} value */
  #elementsOf({ type }) {
    if (this.#elements?.type === type) return this.#elements;
    const key = this.#key;
    const onChange = (/** @type {string | Error} */ result) => {
      if (result instanceof Error) fill(this.#message, errorMessage(`The change of ${key} failed: ${result.message}`));
      else if (elements === this.#elements) {
        fill(this.#message, h("p", { class: "message good" }, result));
        this.#heading.focus();
        this.#read();
      }
    };
    const elements = new Elements(
      type,
      () => this.#query,
      () => fill(this.#message),
      onChange,
      () => this.#reload(),
    );
    this.#elements = elements;
    return elements;
  }

  /**
   * @param {KeyDescription} key
   * @param {StringValue} value
   */
  #valueActions(key, value) {
    const edit = () => this.#edit(key, value, () => this.#showKey(key));
    if (key.values.length === 1) return [button("Edit", edit, "primary")];
    const keep = () => this.#change(key, "resolve", { vtag: value.vtag }, { method: "POST" }, "Siblings resolved.");
    return [button("Keep this one", keep, "primary"), button("Edit and keep", edit)];
  }

  /**
   * @param {KeyDescription} key
   * @param {StringValue} base
   * @param {() => void} onCancel
   */
  #edit(key, base, onCancel) {
    const strings = key.values.filter((value) => value.type === "string");
    const others = key.values.filter((value) => value !== base);
    const cards = others.map((value) => h("article", { class: "value stack tight" }, ...showValue(value, strings)));
    fill(this.#message);
    this.#show(
      this.#editor(key, base, onCancel),
      others.length > 0 && hint("Saving also replaces these siblings:"),
      h("div", { class: "siblings" }, ...cards),
    );
    this.#content.querySelector("textarea")?.focus();
  }

  /**
   * @param {KeyDescription} key
   * @param {StringValue | null} base
   * @param {(() => void) | null} onCancel
   */
  #editor(key, base, onCancel) {
    return editor(
      base,
      base ? "Save" : "Write",
      ({ body, contentType, ttlMs }) => {
        const init = { method: "PUT", body, headers: { "Content-Type": contentType } };
        this.#change(key, "key", { vtag: base?.vtag ?? "", ttl_ms: ttlMs }, init, "Written.");
      },
      onCancel,
    );
  }

  /** @param {KeyDescription} key */
  #confirmDelete(key) {
    if (!confirm(`Delete the key ${this.#key} from bucket ${this.#bucket}?`)) return;
    this.#change(key, "key", {}, { method: "DELETE" }, "Deleted.");
  }

  /**
   * Sends a change with the causal context that was read, or with none if the key had no value. The node refuses it
   * if the key is no longer so.
   * @param {KeyDescription} key
   * @param {string} path
   * @param {Record<string, string>} query
   * @param {{ method: string, body?: BodyInit, headers?: Record<string, string> }} init
   * @param {string} done
   */
  async #change({ context, values }, path, query, init, done) {
    const [turn, key] = [++this.#turn, this.#key];
    const headers = { ...init.headers, ...(context && values.length ? { "X-Riak-Vclock": context } : {}) };
    const address = url(path, { ...this.#query, ...query });
    fill(this.#message);
    this.#content.disabled = true;
    const result = await request(address, { ...init, headers }).catch((/** @type {Error} */ error) => error);
    if (turn !== this.#turn) {
      if (result instanceof Error) fill(this.#message, errorMessage(`The change of ${key} failed: ${result.message}`));
      return;
    }
    if (result instanceof Error) {
      // The form keeps what the user typed.
      this.#content.disabled = false;
      fill(
        this.#message,
        refusal(result, () => this.#reload()),
      );
      this.#heading.focus();
      return;
    }
    fill(this.#message, h("p", { class: "message good" }, done));
    await this.#read();
  }
}
