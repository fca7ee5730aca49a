// Reads and writes JSON without changing its numbers. `JSON.parse` alone rounds integers above 2^53 and long
// decimals, and `JSON.rawJSON` is missing in some supported browsers.

const STRING = String.raw`"[^"\\]*(?:\\.[^"\\]*)*"`;
const STRING_OR_NUMBER = new RegExp(String.raw`${STRING}|(-?\d[\d.eE+-]*)`, "g");
const STRING_OR_SPACE = new RegExp(String.raw`(${STRING})|\s+`, "g");

type Members = Record<string, unknown>;

/** For each object and array from `parse`, a copy that has the source text in place of each number. */
const sources = new WeakMap<object, Members>();

const hasMembers = (value: unknown): value is Members => typeof value === "object" && value !== null;

/** A document that `stringify` embeds as it was written, except for whitespace. */
export class RawJson {
  readonly text: string;

  /** Throws a `SyntaxError` unless `text` is JSON. */
  constructor(text: string) {
    JSON.parse(text);
    this.text = text.replace(STRING_OR_SPACE, "$1");
  }
}

export function isJson(text: string): boolean {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

function recordSources(value: unknown, source: unknown): void {
  if (!hasMembers(value) || !hasMembers(source)) return;
  sources.set(value, source);
  for (const key of Object.keys(value)) recordSources(value[key], source[key]);
}

/** Like `JSON.parse`, and remembers the source text of the numbers in objects and arrays. */
export function parse<T>(text: string): T {
  const value = JSON.parse(text);
  const quoted = text.replace(STRING_OR_NUMBER, (token, number) => (number ? `"${token}"` : token));
  recordSources(value, JSON.parse(quoted));
  return value;
}

/** Returns a member for `stringify`. A plain number would lose its source text outside its parent. */
export function member(parent: object, key: string): unknown {
  const [value, source] = [(parent as Members)[key], sources.get(parent)?.[key]];
  return typeof source === "string" && Number(source) === value ? new RawJson(source) : value;
}

/** Like `JSON.stringify` for plain data, but writes parsed numbers and `RawJson` as they were read. */
export function stringify(value: unknown, indent = "", newline = indent && "\n"): string {
  if (value instanceof RawJson) return value.text;
  if (!hasMembers(value)) return JSON.stringify(value ?? null);
  const [isArray, inner] = [Array.isArray(value), newline + indent];
  const label = (key: string) => (isArray ? "" : `${JSON.stringify(key)}:${indent && " "}`);
  const items = Object.keys(value)
    .filter((key) => isArray || value[key] !== undefined)
    .map((key) => inner + label(key) + stringify(member(value, key), indent, inner));
  const body = items.length > 0 ? items.join(",") + newline : "";
  return isArray ? `[${body}]` : `{${body}}`;
}
