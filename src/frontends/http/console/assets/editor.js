// The form that edits or creates a string.

import { button, errorMessage, field, fill, form, h, select } from "./dom.js";
import { hex, percentDecode, utf8 } from "./names.js";
import { contentTypeOf, textOf } from "./value.js";

/**
 * @typedef {object} Draft
 * @property {BodyInit} body
 * @property {string} contentType
 * @property {string} ttlMs Empty keeps the TTL of the edited value, and "0" removes it.
 */

/**
 * @param {StringValue | null} base
 * @param {string} action The label of the submit button.
 * @param {(draft: Draft) => void} onSave
 * @param {(() => void) | null} onCancel
 */
export function editor(base, action, onSave, onCancel) {
  const format = select({ text: "Text", hex: "Hexadecimal", file: "File" });
  const text = h("textarea", { rows: 8, spellcheck: "false" });
  const file = h("input", { type: "file" });
  const [textField, fileField] = [field("Value", text), field("File", file)];
  const contentType = h("input", { required: true, value: base ? contentTypeOf(base) : "text/plain" });
  const seconds = base && base.ttl_ms !== null ? String(Math.max(1, Math.ceil(base.ttl_ms / 1000))) : "";
  const ttl = h("input", { type: "number", min: 1, max: 1e10, placeholder: "none", value: seconds });
  const problem = h("div");

  const data = percentDecode(base?.data ?? "");
  const initial = base ? textOf(base, true) : "";
  // Saving a preview would cut the value short.
  const isWhole = data.length === (base?.size ?? 0);
  format.value = isWhole ? (initial === null ? "hex" : "text") : "file";
  text.value = isWhole ? (initial ?? toHex(data)) : "";
  let typed = format.value === "hex" ? "hex" : "text";

  const showFormat = () => {
    [textField.hidden, fileField.hidden] = [format.value === "file", format.value !== "file"];
    file.required = format.value === "file";
  };
  format.addEventListener("change", () => {
    fill(problem);
    if (format.value !== "file" && format.value !== typed) {
      const converted = typed === "text" ? toHex(new TextEncoder().encode(text.value)) : hexToText(text.value);
      if (converted === null) fill(problem, errorMessage("These bytes cannot be edited as text."));
      else [text.value, typed] = [converted, format.value];
      format.value = typed;
    }
    showFormat();
  });
  showFormat();

  const save = () => {
    const body = { text: text.value, hex: fromHex(text.value), file: file.files?.[0] }[format.value];
    if (body === null || body === undefined) {
      fill(problem, errorMessage("Hexadecimal needs two digits, 0-9 or a-f, for each byte. Nothing was written."));
      return;
    }
    fill(problem);
    const ttlMs = ttl.value === seconds ? "" : String(Number(ttl.value) * 1000);
    onSave({ body, contentType: contentType.value, ttlMs });
  };
  const options = [field("Format", format), field("Content type", contentType), field("TTL in seconds", ttl)];
  const buttons = h(
    "div",
    { class: "row" },
    h("button", { class: "primary" }, action),
    onCancel && button("Cancel", onCancel),
  );
  return form(
    save,
    h(
      "div",
      { class: "stack tight" },
      textField,
      fileField,
      h("div", { class: "fields" }, ...options),
      problem,
      buttons,
    ),
  );
}

/** @param {Uint8Array} data */
function toHex(data) {
  return Array.from(data, hex).join(" ");
}

/** @param {string} text */
function fromHex(text) {
  const digits = text.replace(/\s/g, "");
  if (digits.length % 2 || /[^0-9a-f]/i.test(digits)) return null;
  return percentDecode(digits.replace(/../g, "%$&"));
}

/** @param {string} digits */
function hexToText(digits) {
  const data = fromHex(digits);
  const text = data && utf8(data);
  return text?.includes("\r") ? null : text;
}
