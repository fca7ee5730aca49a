// Reads and writes JSON without rounding its integers: one that a number cannot hold is a `BigInt`.
// Node.js 20 and Hermes have neither `JSON.rawJSON` nor the source text in a reviver.

/** 2^53 has 16 digits. A match inside a string only costs time. */
const MAY_HAVE_LARGE_INTEGER = /(?:^|[\s:,[])-?\d{16}/;
/** Converting more digits would be slow, and some engines would throw. */
const LONG_INTEGER = /^-?\d{16,1000}$/;
/** An escape, a quote or a number. A pattern for whole strings would exhaust the engine's stack on a long one. */
const TOKEN = /\\.|"|-?\d[\d.eE+-]*/g;

type Members = Record<string, unknown>;

/** Like `JSON.parse`, but returns an integer outside the safe range as a `BigInt`. */
export function parse<T>(text: string): T {
  const value = JSON.parse(text);
  if (!MAY_HAVE_LARGE_INTEGER.test(text)) return value;
  let isInString = false;
  const quoted = text.replace(TOKEN, (token) => {
    if (token === '"') isInString = !isInString;
    return !isInString && LONG_INTEGER.test(token) && !Number.isSafeInteger(+token) ? `"${token}"` : token;
  });
  if (quoted.length === text.length) return value;
  // The two results differ only where the second has an integer's digits. A loop, unlike recursion, allows any depth.
  const root = { value };
  const pairs: [Members, Members][] = [[root, { value: JSON.parse(quoted) }]];
  for (const [target, source] of pairs) {
    for (const [key, member] of Object.entries(source)) {
      if (typeof member !== typeof target[key]) target[key] = BigInt(member as string);
      else if (member && typeof member === "object") pairs.push([target[key] as Members, member as Members]);
    }
  }
  return root.value;
}

/** Like `JSON.stringify`, but writes a `BigInt` as an integer. */
export function stringify(value: unknown): string {
  try {
    return JSON.stringify(value);
  } catch {
    // A replacer is slow, so only a value that needs one gets it. Any other error is thrown again.
    const mark = `${Math.random()}:${Math.random()}:`;
    const marked = JSON.stringify(value, (_, member) => (typeof member === "bigint" ? mark + member : member));
    return marked.replace(new RegExp(`"${mark}(-?\\d+)"`, "g"), "$1");
  }
}
