// A collection, one page at a time, with the forms that change its elements.

import { get, request, url } from "./api.js";
import { button, errorMessage, field, fill, form, h, nameInput, table } from "./dom.js";
import { whole } from "./format.js";
import { formatJson } from "./json.js";
import { fromText, percentDecode, toText, utf8 } from "./names.js";
import { COLUMNS, expiry } from "./value.js";

/** The labels of a new element's name and value. */
const INPUTS = {
  hash: ["Field", "Value"],
  set: ["Member", ""],
  zset: ["Member", "Score"],
  list: ["", "Element"],
  stream: ["Field", "Value"],
};
const DONE = { add: "Element added.", edit: "Element saved.", remove: "Element removed." };

/** @typedef {{ cursor: string, offset: number }} Position */

export class Elements {
  #table = h("div");
  #range = h("span", { class: "muted" });
  #previous = button("Previous", () => this.#load(this.#trail.slice(0, -1)));
  #next = button("Next", () => this.#following && this.#load([...this.#trail, this.#following]));
  #add = button("Add element", () => this.#showForm(null));
  #form = h("div");
  #problem = h("div");
  element = h(
    "fieldset",
    { class: "stack tight elements" },
    this.#table,
    h("div", { class: "row pager" }, this.#add, this.#range, this.#previous, this.#next),
    this.#form,
    this.#problem,
  );
  /** @type {Position[]} The pages after the first, up to the open one. A cursor only leads forward. */
  #trail = [];
  /** @type {Position | null} */
  #following = null;
  #size = 0;
  #canWrite = false;
  #turn = 0;

  /**
   * @param {CollectionValue["type"]} type
   * @param {() => Record<string, string>} query Names the key and the quorums.
   * @param {() => void} onStart Called when a change is sent.
   * @param {(result: string | Error) => void} onChange Gets an error only if the collection is no longer shown.
   */
  constructor(type, query, onStart, onChange) {
    this.type = type;
    this.query = query;
    this.onStart = onStart;
    this.onChange = onChange;
    this.#previous.hidden = this.#next.hidden = true;
  }

  /**
   * Reads the open page.
   * @param {number} size
   * @param {boolean} canWrite
   */
  show(size, canWrite) {
    [this.#size, this.#canWrite, this.#add.hidden] = [size, canWrite, !canWrite];
    this.#load(this.#trail);
    return this.element;
  }

  /**
   * @param {Position[]} trail
   * @returns {Promise<void>}
   */
  async #load(trail) {
    const [turn, { cursor, offset }] = [++this.#turn, trail.at(-1) ?? { cursor: "", offset: 0 }];
    const page = await get("elements", { ...this.query(), type: this.type, cursor }).catch(
      (/** @type {Error} */ error) => error,
    );
    if (turn !== this.#turn) return;
    if (!(page instanceof Error) && !page.rows.length && !page.cursor && trail.length)
      return this.#load(trail.slice(0, -1));
    this.element.disabled = false;
    if (page instanceof Error) return fill(this.#problem, errorMessage(page));
    const end = offset + page.rows.length;
    const scrolled = trail === this.#trail ? this.#table.firstElementChild?.scrollTop : 0;
    [this.#trail, this.#following] = [trail, page.cursor === null ? null : { cursor: page.cursor, offset: end }];
    [this.#previous.disabled, this.#next.disabled] = [!trail.length, !this.#following];
    this.#range.hidden = this.#previous.hidden = this.#next.hidden = !trail.length && !this.#following;
    fill(this.#range, `${whole(offset + 1)}–${whole(end)} of ${whole(this.#size)}`);
    fill(this.#table, this.#rows(page.rows));
    this.#table.firstElementChild?.scrollTo(0, scrolled ?? 0);
    this.#closeForm();
  }

  /** @param {ElementRow[]} rows */
  #rows(rows) {
    const hasExpiry = rows.some(({ cells }) => cells.length > 2);
    /** @type {import("./dom.js").Column[]} */
    const columns = COLUMNS[this.type].map((heading) => [heading, heading === "Index" ? "index" : "data"]);
    if (hasExpiry) columns.push(["Expires"]);
    if (this.#canWrite) columns.push(["Actions", "actions"]);
    const cells = rows.map((row) => [
      ...row.cells.slice(0, 2).map(cell),
      ...(hasExpiry ? [expiry(row.cells[2])] : []),
      ...(this.#canWrite ? [this.#actions(row)] : []),
    ]);
    return table("Elements", columns, cells);
  }

  /**
   * A cell that is cut can neither be saved nor identify its element.
   * @param {ElementRow} row
   */
  #actions(row) {
    const [[name = "", old = ""], isList] = [row.cells, this.type === "list"];
    const remove = () => {
      if (confirm(`Remove element ${toText(name)}?`)) this.#change("remove", name, isList ? old : "", "");
    };
    return h(
      "div",
      {},
      this.type !== "stream" && row.whole >= 2 && button("Edit", () => this.#showForm(row), "action"),
      row.whole >= (isList ? 2 : 1) && button("Remove", remove, "action"),
    );
  }

  /** @param {ElementRow | null} row */
  #showForm(row) {
    const [[nameLabel, valueLabel], [oldName = "", old = ""]] = [(row ? COLUMNS : INPUTS)[this.type], row?.cells ?? []];
    const name = nameInput({ value: toText(oldName), readonly: row !== null });
    const value =
      this.type === "zset" ? nameInput({ required: true }) : h("textarea", { rows: 3, spellcheck: "false" });
    value.value = toText(old);
    const save = () => this.#change(row ? "edit" : "add", fromText(name.value), old, fromText(value.value));
    const buttons = [
      h("button", { class: "primary" }, row ? "Save" : "Add"),
      button("Cancel", () => this.#closeForm()),
    ];
    const fields = [nameLabel && field(nameLabel, name), valueLabel && field(valueLabel, value)];
    fill(this.#problem);
    fill(
      this.#form,
      form(save, h("div", { class: "card stack tight" }, ...fields, h("div", { class: "row" }, ...buttons))),
    );
    (row || !nameLabel ? value : name).focus();
  }

  #closeForm() {
    if (this.#form.contains(document.activeElement)) this.#add.focus();
    fill(this.#form);
    fill(this.#problem);
  }

  /**
   * @param {keyof typeof DONE} action
   * @param {string} name
   * @param {string} old
   * @param {string} value
   */
  async #change(action, name, old, value) {
    const headers = { "Content-Type": "application/x-www-form-urlencoded" };
    const init = { method: "POST", headers, body: `name=${name}&old=${old}&value=${value}` };
    this.onStart();
    this.element.disabled = true;
    const result = await request(url("elements", { ...this.query(), type: this.type, action }), init).catch(
      (/** @type {Error} */ error) => error,
    );
    if (!(result instanceof Error)) return this.onChange(DONE[action]);
    // The form keeps what the user typed.
    this.element.disabled = false;
    fill(this.#problem, errorMessage(result));
    if (!this.element.isConnected) this.onChange(result);
  }
}

/** JSON takes one line, which opens to the indented form. */
function cell(/** @type {string} */ encoded) {
  const json = formatJson(utf8(percentDecode(encoded)) ?? "");
  return json ? h("details", {}, h("summary", {}, toText(encoded)), json) : toText(encoded);
}
