// Shows one value: a string, binary data or a collection.

import { badge, facts, fieldList, fill, h, hint, table } from "./dom.js";
import { bytes, count, duration, whole } from "./format.js";
import { formatJson } from "./json.js";
import { hex, percentDecode, toPlain, toText, utf8 } from "./names.js";

const TYPES = {
  string: "string",
  hash: "hash",
  set: "set",
  zset: "sorted set",
  list: "list",
  stream: "stream",
  "ReJSON-RL": "JSON",
  "MBbloom--": "Bloom filter",
};
export const COLUMNS = {
  hash: ["Field", "Value"],
  set: ["Member"],
  zset: ["Member", "Score"],
  list: ["Index", "Element"],
  stream: ["ID", "Fields"],
};
const GROUP_COLUMNS = ["Group", "Last delivered ID", "Consumers", "Pending"];
const DUMP_BYTES_MAX = 4096;

/**
 * The string as text, or null if it is binary. A text area would change a carriage return, so editors pass `isExact`.
 * @param {StringValue} value
 */
export function textOf(value, isExact = false) {
  const data = percentDecode(value.data);
  // A preview can end in the middle of a character.
  const cuts = data.length < value.size ? [0, 1, 2, 3] : [0];
  const text = cuts.map((cut) => utf8(data.subarray(0, data.length - cut))).find((text) => text !== null);
  return text === undefined || (isExact ? /[^\P{Cc}\n\t]/u : /[^\P{Cc}\n\t\r]/u).test(text) ? null : text;
}

/** @param {StringValue} value */
export function contentTypeOf(value) {
  const encoded = value.headers.find(([name]) => name === "content-type")?.[1] ?? "";
  // Headers are Latin-1 to `fetch`, so this form is sent back unchanged.
  return String.fromCharCode(...percentDecode(encoded));
}

/**
 * @param {StringValue | CollectionValue | ModuleValue} value
 * @param {StringValue[]} siblings The lines that one of these lacks are marked.
 * @param {HTMLElement} [elements] Replaces the rows of a collection.
 */
export function showValue(value, siblings, elements) {
  const size = "rows" in value ? count(value.size, "element") : bytes(value.size);
  const entries = [
    ["Written", new Date(value.written_ms).toLocaleString()],
    ["TTL", value.ttl_ms === null ? "none" : duration(Math.ceil(value.ttl_ms / 1000))],
    ...(value.type === "string" ? value.headers.map(([name, text]) => [name, toText(text)]) : []),
  ];
  return [
    h("p", {}, badge("notice", TYPES[value.type]), ` ${size}`),
    ...(value.type === "string" ? showString(value, siblings) : []),
    ...("rows" in value ? showCollection(value, elements) : []),
    "text" in value && showText(value),
    facts(entries),
  ];
}

/**
 * @param {StringValue} value
 * @param {StringValue[]} siblings
 */
function showString(value, siblings) {
  const isText = textOf(value) !== null;
  const content = h("pre", { class: isText ? "text" : "dump", tabindex: 0, role: "region", "aria-label": "Value" });
  const indent = h("input", { type: "checkbox", checked: true });
  const draw = () => {
    const others = siblings.filter((other) => other !== value).map((other) => new Set(linesOf(other, indent.checked)));
    fill(content);
    linesOf(value, indent.checked).forEach((line, i) => {
      content.append(i ? "\n" : "", others.every((other) => other.has(line)) ? line : h("mark", {}, line));
    });
  };
  indent.addEventListener("change", draw);
  draw();
  const shown = Math.min(percentDecode(value.data).length, isText ? value.size : DUMP_BYTES_MAX);
  return [
    content,
    formatJson(textOf(value) ?? "") && h("label", { class: "row toggle" }, indent, "Format JSON"),
    shown < value.size && hint(`The first ${bytes(shown)} are shown. The download has all of it.`),
  ];
}

/**
 * @param {StringValue} value
 * @param {boolean} formatsJson
 */
function linesOf(value, formatsJson) {
  const text = textOf(value);
  if (text !== null) return ((formatsJson && formatJson(text)) || text).split("\n");
  const data = percentDecode(value.data).subarray(0, DUMP_BYTES_MAX);
  return Array.from({ length: Math.ceil(data.length / 16) }, (_, row) => {
    const line = [...data.subarray(row * 16, row * 16 + 16)];
    const ascii = line.map((byte) => (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : "."));
    return `${(row * 16).toString(16).padStart(4, "0")}  ${line.map(hex).join(" ").padEnd(47)}  ${ascii.join("")}`;
  });
}

/** @param {ModuleValue} value */
function showText({ text }) {
  if (!text) return hint("The value is too large to show.");
  return h("pre", { class: "text", tabindex: 0, role: "region", "aria-label": "Value" }, utf8(percentDecode(text)));
}

/**
 * @param {CollectionValue["type"]} type
 * @param {string[]} cells
 * @param {boolean} hasExpiry
 */
export function elementCells(type, cells, hasExpiry) {
  if (type === "stream") {
    const [id = "", total, ...words] = cells;
    const pairs = Array.from({ length: words.length / 2 }, (_, i) => words.slice(2 * i, 2 * i + 2).map(showElement));
    return [toText(id), fieldList(pairs, Number(total))];
  }
  const expiry = cells[2] ? new Date(Number(cells[2])).toLocaleString() : "never";
  return [...cells.slice(0, 2).map(showElement), ...(hasExpiry ? [expiry] : [])];
}

/** Text is shown as it is. JSON takes one line, which opens to the indented form. */
function showElement(/** @type {string} */ encoded) {
  const text = toPlain(encoded);
  if (text === null) return h("span", {}, badge("notice", "escaped"), ` ${toText(encoded)}`);
  const json = formatJson(text);
  return json ? h("details", {}, h("summary", {}, text), json) : text;
}

/**
 * @param {CollectionValue} value
 * @param {HTMLElement} [elements]
 */
function showCollection({ type, rows, size, groups }, elements) {
  const hasExpiry = type === "hash" && rows.some((row) => row.length > 2);
  const cells = rows.map((row, i) => elementCells(type, type === "list" ? [String(i), ...row] : row, hasExpiry));
  const groupCells = groups.map((row) => row.map(toText));
  return [
    groups.length > 0 && dataTable("Consumer groups", GROUP_COLUMNS, groupCells),
    elements ?? dataTable("Elements", [...COLUMNS[type], ...(hasExpiry ? ["Expires"] : [])], cells),
    !elements && rows.length < size && hint(`The first ${whole(rows.length)} are shown. The download has all of them.`),
  ];
}

/**
 * @param {string} label
 * @param {string[]} headings
 * @param {import("./dom.js").Child[][]} cells
 */
function dataTable(label, headings, cells) {
  return table(
    label,
    headings.map((heading) => [heading, "data"]),
    cells,
  );
}
