// Builds elements. Strings always become text nodes, so no data is ever parsed as markup.

import { count } from "./format.js";

/** @typedef {Node | string | null | undefined | false} Child */
/** @typedef {Record<string, string | number | boolean | undefined>} Attributes */
/** @typedef {[heading: string, className?: string]} Column */

/**
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
export function h(tag, attributes = {}, ...children) {
  return build(document.createElement(tag), attributes, children);
}

/**
 * @template {keyof SVGElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Attributes} attributes
 */
export function svg(tag, attributes) {
  return build(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, []);
}

/**
 * @template {Element} E
 * @param {E} element
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
function build(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== false && value !== undefined) element.setAttribute(name, value === true ? "" : String(value));
  }
  fill(element, ...children);
  return element;
}

/**
 * @param {Element} element
 * @param {Child[]} children
 */
export function fill(element, ...children) {
  element.replaceChildren(...children.flatMap((child) => child || []));
}

/**
 * Like `fill`, but changes only what differs, so that live data does not take away the focus or a text selection.
 * Elements that stay keep their old event listeners.
 * @param {Element} element
 * @param {Child[]} children
 */
export function patch(element, ...children) {
  patchChildren(element, h("div", {}, ...children));
}

/**
 * @param {Element} current
 * @param {Element} wanted
 */
function patchChildren(current, wanted) {
  const [olds, news] = [[...current.childNodes], [...wanted.childNodes]];
  for (const old of olds.slice(news.length)) old.remove();
  news.forEach((node, i) => {
    const old = olds[i];
    if (!old) current.append(node);
    else if (old instanceof Element && node instanceof Element && old.tagName === node.tagName) patchElement(old, node);
    else if (!old.isEqualNode(node)) old.replaceWith(node);
  });
}

/**
 * @param {Element} current
 * @param {Element} wanted
 */
function patchElement(current, wanted) {
  for (const name of current.getAttributeNames()) {
    if (!wanted.hasAttribute(name)) current.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) {
    if (current.getAttribute(name) !== value) current.setAttribute(name, value);
  }
  patchChildren(current, wanted);
}

/**
 * @param {string} label
 * @param {() => void} onClick
 */
export function button(label, onClick, className = "") {
  const element = h("button", { type: "button", class: className }, label);
  element.addEventListener("click", onClick);
  return element;
}

/**
 * @param {string} label
 * @param {HTMLElement} control
 */
export function field(label, control) {
  control.setAttribute("aria-label", label);
  return h("label", { class: "field" }, h("span", {}, label), control);
}

/** @param {Record<string, string>} options Labels by value. */
export function select(options) {
  return h("select", {}, ...Object.entries(options).map(([value, label]) => h("option", { value }, label)));
}

/** An input for a bucket name or a key. */
export function nameInput(/** @type {Attributes} */ attributes = {}) {
  return h("input", { autocomplete: "off", autocapitalize: "off", spellcheck: "false", ...attributes });
}

/**
 * @param {() => void} onSubmit
 * @param {Child[]} children
 */
export function form(onSubmit, ...children) {
  const element = h("form", {}, ...children);
  element.addEventListener("submit", (event) => {
    event.preventDefault();
    onSubmit();
  });
  return element;
}

/**
 * A table that scrolls within its box.
 * @param {string} label
 * @param {Column[]} columns
 * @param {Child[][]} rows
 */
export function table(label, columns, rows) {
  const headings = columns.map(([heading, className]) => h("th", { scope: "col", class: className }, heading));
  const body = rows.map((row) => h("tr", {}, ...row.map((cell, i) => h("td", { class: columns[i]?.[1] }, cell))));
  const content = h("table", {}, h("thead", {}, h("tr", {}, ...headings)), h("tbody", {}, ...body));
  return h("div", { class: "table", role: "region", "aria-label": label, tabindex: 0 }, content);
}

/**
 * A table under a heading.
 * @param {string} title
 * @param {Column[]} columns
 * @param {Child[][]} rows
 */
export function tableSection(title, columns, rows, { empty = "", note = "" } = {}) {
  const content = rows.length ? table(title, columns, rows) : h("p", { class: "card muted" }, empty);
  return h("section", { class: "titled" }, h("h2", {}, `${title} `, h("small", {}, note)), content);
}

/**
 * The first fields of a stream entry or a search result.
 * @param {Child[][]} pairs
 * @param {number} total
 */
export function fieldList(pairs, total) {
  const items = pairs.flatMap(([name, value]) => [h("dt", {}, name), h("dd", {}, value)]);
  const omitted = total - pairs.length;
  return h("div", {}, h("dl", { class: "pairs" }, ...items), omitted > 0 && hint(count(omitted, "more field")));
}

/** @param {string[][]} entries Pairs of a name and a text. */
export function facts(entries) {
  return h("dl", { class: "facts" }, ...entries.flatMap(([name, text]) => [h("dt", {}, name), h("dd", {}, text)]));
}

/**
 * A figure next to a bar that shows its share.
 * @param {string} text
 * @param {number} fraction
 */
export function bar(text, fraction) {
  const element = svg("svg", { class: "bar", "aria-hidden": "true" });
  element.append(svg("rect", { width: `${Math.ceil(100 * Math.min(1, fraction || 0))}%`, height: "100%" }));
  return h("span", {}, text, element);
}

/** @param {number} node */
export function nodeLink(node) {
  return h("a", { href: route("node", { id: `${node}` }) }, `Node ${node}`);
}

/** Why a view that needs the watch permission has no data. */
export function unavailable(/** @type {Session | null} */ session) {
  return hint(session && !session.can_watch ? "This view needs the watch permission." : "Loading…");
}

/**
 * @param {"good" | "warning" | "critical" | "notice"} tone
 * @param {string} text
 */
export function badge(tone, text) {
  return h("span", { class: `badge ${tone}` }, text);
}

/** @param {string} color */
export function swatch(color) {
  const element = svg("svg", { class: "swatch", viewBox: "0 0 1 1", "aria-hidden": "true" });
  element.append(svg("rect", { width: 1, height: 1, fill: color }));
  return element;
}

/** @param {Child[]} children */
export function hint(...children) {
  return h("p", { class: "muted" }, ...children);
}

/** @param {unknown} error */
export function errorMessage(error) {
  return h("p", { class: "message critical", role: "alert" }, error instanceof Error ? error.message : String(error));
}

/**
 * The error of a change, after which the page may no longer show what is stored.
 * @param {Error} error
 * @param {() => void} onReload
 */
export function refusal(error, onReload) {
  const text = h("span", { role: "alert" }, error.message);
  return h("div", { class: "message critical refusal", tabindex: -1 }, text, button("Reload", onReload));
}

/**
 * @param {string} view
 * @param {Record<string, string>} parameters
 */
export function route(view, parameters) {
  return `#${view}?${new URLSearchParams(Object.entries(parameters).filter(([, value]) => value))}`;
}
