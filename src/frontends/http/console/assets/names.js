// Names and values are arbitrary bytes. The API percent-encodes them. The page shows and accepts them as text in which
// \xff is one byte and \\ is a backslash.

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
