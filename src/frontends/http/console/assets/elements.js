// A collection, one page at a time, with the forms that change its elements.

import { get, request, url } from "./api.js";
import { button, errorMessage, field, fill, form, h, nameInput, refusal, select, table } from "./dom.js";
import { whole } from "./format.js";
import { fromPlain, fromText, toPlain, toText } from "./names.js";
import { COLUMNS, elementCells } from "./value.js";

/** The labels of a new element's name and value. */
const INPUTS = {
  hash: ["Field", "Value"],
  set: ["Member", ""],
  zset: ["Member", "Score"],
  list: ["", "Element"],
  stream: ["Field", "Value"],
};
const DONE = { add: "Element added.", edit: "Element saved.", remove: "Element removed." };
const FORMATS = { plain: "Text", escaped: "Escaped: \\xff is a byte, \\\\ a backslash" };
const CONTROLS = "button, summary";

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
   * @param {() => void} onReload
   */
  constructor(type, query, onStart, onChange, onReload) {
    this.type = type;
    this.query = query;
    this.onStart = onStart;
    this.onChange = onChange;
    this.onReload = onReload;
    this.#previous.hidden = this.#next.hidden = true;
    this.#table.addEventListener("keydown", (event) => this.#moveFocus(event));
    this.#table.addEventListener("focusin", ({ target }) => {
      const row = target instanceof Element && target.closest("tr");
      if (row) this.#setTabStop(row);
    });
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
    if (page instanceof Error) {
      // The key's causal context is now newer than these rows, and a delete must not rest on them.
      if (trail === this.#trail) fill(this.#table);
      return fill(this.#problem, refusal(page, this.onReload));
    }
    const end = offset + page.rows.length;
    const scrolled = trail === this.#trail ? this.#table.firstElementChild?.scrollTop : 0;
    [this.#trail, this.#following] = [trail, page.cursor === null ? null : { cursor: page.cursor, offset: end }];
    [this.#previous.disabled, this.#next.disabled] = [!trail.length, !this.#following];
    this.#range.hidden = this.#previous.hidden = this.#next.hidden = !trail.length && !this.#following;
    fill(this.#range, `${whole(offset + 1)}–${whole(end)} of ${whole(this.#size)}`);
    fill(this.#table, this.#rows(page.rows));
    this.#setTabStop(this.#table.querySelector(CONTROLS)?.closest("tr"));
    this.#table.firstElementChild?.scrollTo(0, scrolled ?? 0);
    this.#closeForm();
  }

  /**
   * Tab visits only one row, and the arrow keys move between the rows.
   * @param {Element | null | undefined} row
   */
  #setTabStop(row) {
    for (const control of this.#table.querySelectorAll(CONTROLS)) {
      control.setAttribute("tabindex", row?.contains(control) ? "0" : "-1");
    }
  }

  /** @param {KeyboardEvent} event */
  #moveFocus(event) {
    const { target } = event;
    const rows = [...this.#table.querySelectorAll("tr")].filter((row) => row.querySelector(CONTROLS));
    const at = rows.findIndex((row) => target instanceof Node && row.contains(target));
    const next = rows[{ ArrowDown: at + 1, ArrowUp: at - 1, Home: 0, End: rows.length - 1 }[event.key] ?? -1];
    if (at < 0 || !next || !(target instanceof Element)) return;
    event.preventDefault();
    const controls = [...next.querySelectorAll(CONTROLS)];
    const control = controls.find(({ textContent }) => textContent === target.textContent) ?? controls[0];
    if (control instanceof HTMLElement) control.focus();
  }

  /** @param {ElementRow[]} rows */
  #rows(rows) {
    const hasExpiry = this.type === "hash" && rows.some(({ cells }) => cells.length > 2);
    /** @type {import("./dom.js").Column[]} */
    const columns = COLUMNS[this.type].map((heading) => [heading, /^(Index|ID)$/.test(heading) ? "index" : "data"]);
    if (hasExpiry) columns.push(["Expires"]);
    if (this.#canWrite) columns.push(["Actions", "actions"]);
    const cells = rows.map((row) => [
      ...elementCells(this.type, row.cells, hasExpiry),
      ...(this.#canWrite ? [this.#actions(row)] : []),
    ]);
    return table("Elements", columns, cells);
  }

  /**
   * A cell that is cut can neither be saved nor name its element.
   * @param {ElementRow} row
   */
  #actions(row) {
    const [name = ""] = row.cells;
    const remove = () => {
      if (confirm(`Remove element ${toPlain(name) ?? toText(name)}?`)) this.#change("remove", name, row.digest, "");
    };
    return h(
      "div",
      {},
      row.whole >= 2 && button("Edit", () => this.#showForm(row), "action"),
      row.whole >= 1 && button("Remove", remove, "action"),
    );
  }

  /** @param {ElementRow | null} row */
  #showForm(row) {
    const [nameLabel, valueLabel] = (row ? COLUMNS : INPUTS)[this.type];
    const [oldName = "", old = ""] = row?.cells ?? [];
    const name = nameInput({ value: toPlain(oldName) ?? toText(oldName), readonly: row !== null });
    const value =
      this.type === "zset" ? nameInput({ required: true }) : h("textarea", { rows: 3, spellcheck: "false" });
    value.value = toPlain(old) ?? toText(old);
    const format = select(FORMATS);
    format.value = toPlain(old) === null ? "escaped" : "plain";
    format.addEventListener("change", () => this.#convert(format, row ? [value] : [name, value]));
    const save = () => {
      const encode = format.value === "plain" ? fromPlain : fromText;
      if (row) this.#change("edit", oldName, row.digest, encode(value.value));
      else this.#change("add", encode(name.value), "", encode(value.value));
    };
    const buttons = [
      h("button", { class: "primary" }, row ? "Save" : "Add"),
      button("Cancel", () => this.#closeForm()),
    ];
    const fields = [
      nameLabel && field(nameLabel, name),
      valueLabel && field(valueLabel, value),
      !(row && this.type === "zset") && field("Format", format),
    ];
    fill(this.#problem);
    fill(
      this.#form,
      form(save, h("div", { class: "card stack tight" }, ...fields, h("div", { class: "row" }, ...buttons))),
    );
    (row || !nameLabel ? value : name).focus();
  }

  /**
   * Rewrites the inputs in the format that was just chosen, so that they stand for the same bytes.
   * @param {HTMLSelectElement} format
   * @param {(HTMLInputElement | HTMLTextAreaElement)[]} inputs
   */
  #convert(format, inputs) {
    const convert = (/** @type {HTMLInputElement | HTMLTextAreaElement} */ input) => {
      if (format.value === "escaped") return toText(fromPlain(input.value));
      const text = toPlain(fromText(input.value));
      // An input of one line would drop a line break.
      return input instanceof HTMLInputElement && text?.includes("\n") ? null : text;
    };
    const converted = inputs.map(convert);
    if (converted.includes(null)) {
      format.value = "escaped";
      return fill(this.#problem, errorMessage("These bytes cannot be edited as text."));
    }
    fill(this.#problem);
    for (const [i, input] of inputs.entries()) input.value = converted[i] ?? "";
  }

  #closeForm() {
    if (this.#form.contains(document.activeElement)) this.#add.focus();
    fill(this.#form);
    fill(this.#problem);
  }

  /**
   * @param {keyof typeof DONE} action
   * @param {string} name
   * @param {string} digest The node refuses the change unless the row still has this one.
   * @param {string} value
   */
  async #change(action, name, digest, value) {
    const headers = { "Content-Type": "application/x-www-form-urlencoded" };
    const init = { method: "POST", headers, body: `name=${name}&digest=${digest}&value=${value}` };
    const query = { ...this.query(), type: this.type, action, cursor: this.#trail.at(-1)?.cursor ?? "" };
    this.onStart();
    this.element.disabled = true;
    const result = await request(url("elements", query), init).catch((/** @type {Error} */ error) => error);
    if (!(result instanceof Error)) return this.onChange(DONE[action]);
    // The form keeps what the user typed.
    this.element.disabled = false;
    const message = refusal(result, this.onReload);
    fill(this.#problem, message);
    message.focus();
    if (!this.element.isConnected) this.onChange(result);
  }
}
