// Indents JSON. Only white space changes: parsing would round large numbers and drop repeated names.

const TOKEN = /"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:"]+/g;
/** The output grows with the square of the depth. */
const DEPTH_MAX = 32;

/**
 * Returns null unless the text is a JSON object or array.
 * @param {string} text
 */
export function formatJson(text) {
  if (!/^\s*[{[]/.test(text)) return null;
  try {
    JSON.parse(text);
  } catch {
    return null;
  }
  let depth = 0;
  const newline = () => `\n${"  ".repeat(Math.min(depth, DEPTH_MAX))}`;
  const spaced = Array.from(text.matchAll(TOKEN), ([token]) => {
    const [opens, closes] = [token === "{" || token === "[", token === "}" || token === "]"];
    depth += Number(opens) - Number(closes);
    if (opens || token === ",") return token + newline();
    if (closes) return newline() + token;
    return token === ":" ? ": " : token;
  });
  return spaced.join("");
}
