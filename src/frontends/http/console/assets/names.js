// Names and values are arbitrary bytes. The API percent-encodes them. The page shows and accepts names, and elements
// that are not plain text, in a form in which \xff is one byte and \\ is a backslash.

const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
/** Characters that are invisible, or that reorder the text around them. */
const HIDDEN = /[\p{Cc}\u200b\u200e\u200f\u2028-\u202e\u2066-\u2069\ufeff]/gu;

/** @param {number} byte */
export function hex(byte) {
  return byte.toString(16).padStart(2, "0");
}

/** @param {string} encoded */
export function percentDecode(encoded) {
  const parts = encoded.match(/%..|./gs) ?? [];
  return Uint8Array.from(parts, (part) => (part.length > 1 ? Number.parseInt(part.slice(1), 16) : part.charCodeAt(0)));
}

/**
 * Returns null if the bytes are not UTF-8.
 * @param {Uint8Array} bytes
 */
export function utf8(bytes) {
  try {
    return decoder.decode(bytes);
  } catch {
    return null;
  }
}

/**
 * The text form of percent-encoded bytes.
 * @param {string} encoded
 */
export function toText(encoded) {
  const bytes = percentDecode(encoded);
  const escapeBytes = (/** @type {Iterable<number>} */ some) => Array.from(some, (byte) => `\\x${hex(byte)}`).join("");
  const escapeText = (/** @type {string} */ text) =>
    text.replaceAll("\\", "\\\\").replace(HIDDEN, (hidden) => escapeBytes(encoder.encode(hidden)));
  const text = utf8(bytes);
  if (text !== null) return escapeText(text);
  return Array.from(bytes, (byte) => (byte < 128 ? escapeText(String.fromCharCode(byte)) : escapeBytes([byte]))).join(
    "",
  );
}

/**
 * The inverse of `toText`. A backslash that starts no escape stands for itself.
 * @param {string} text
 */
export function fromText(text) {
  return text.replace(/\\x([0-9a-fA-F]{2})|\\\\|[^a-zA-Z0-9]/gu, (match, /** @type {string | undefined} */ digits) => {
    if (digits) return `%${digits}`;
    return Array.from(encoder.encode(match === "\\\\" ? "\\" : match), (byte) => `%${hex(byte)}`).join("");
  });
}

/**
 * The bytes as text without escapes, or null if a text area could not show and return all of them.
 * @param {string} encoded
 */
export function toPlain(encoded) {
  const text = utf8(percentDecode(encoded));
  return text?.replace(/[\n\t]/g, "").match(HIDDEN) ? null : text;
}

/** @param {string} text */
export function fromPlain(text) {
  return fromText(text.replaceAll("\\", "\\\\"));
}

/**
 * Like `fromText` for a glob pattern, which has escapes of its own: \\ and \* reach the node as they are typed.
 * @param {string} text
 */
export function fromPattern(text) {
  const parts = text.match(/\\x[0-9a-fA-F]{2}|\\.|./gsu) ?? [];
  const encode = (/** @type {string} */ part) => {
    if (!/^\\x../.test(part)) return fromPlain(part);
    const isSpecial = "*?[]^-\\".includes(String.fromCharCode(Number.parseInt(part.slice(2), 16)));
    return (isSpecial ? "%5c" : "") + fromText(part);
  };
  return parts.map(encode).join("");
}
