// Cursors and topic patterns, with which the subscriptions of one event stream are told apart.
import { invalid } from "./error.js";
import type { From } from "./types.js";

/** `generation.shard:position` in base 36. */
const CURSOR = /^([0-9a-z]+)\.0:([0-9a-z]+)$/;
/** An event that no topic retains has its predecessor's position, and a generation that is higher by less than this. */
const ORDINALS = 1n << 44n;

const START =
  /^(latest|earliest|last_per_topic|offset:\d{1,19}|\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?(Z|[+-]\d\d:\d\d))$/;

/** A start position as it is sent. */
export type Start = Exclude<From, Date>;

/** Checks a start position, because over WebSocket the server takes any unknown text for an expired cursor. */
export function toStart(from: From): Start {
  const start = from instanceof Date ? from.toJSON() : from;
  if (typeof start === "string" ? START.test(start) || CURSOR.test(start) : start?.last === (start?.last | 0))
    return start;
  throw invalid("from", from, "a start position");
}

export const isCursor = (from: Start): from is string => typeof from === "string" && CURSOR.test(from);

/** Returns whether the cursor `a` is later than `b`. Both must come from the same log. */
export function isAfter(a: string, b: string): boolean {
  const difference = (part: number) => number(a, part) - number(b, part);
  const positions = difference(2);
  const generations = BigInt.asIntN(64, difference(1));
  return positions ? positions > 0 : generations > 0 && generations < ORDINALS;
}

const number = (cursor: string, part: number): bigint =>
  [...(CURSOR.exec(cursor)?.[part] ?? "")].reduce((sum, digit) => sum * 36n + BigInt(parseInt(digit, 36)), 0n);

export const isPattern = (topic = ""): boolean => /[*#]/.test(topic);

/** Returns whether a topic matches a pattern, in which `*` is one word and `#` any number of words. */
export function matches(pattern: string, topic: string): boolean {
  if (pattern === topic || !isPattern(pattern)) return pattern === topic;
  const words = topic ? topic.split(".") : [];
  // `reached[n]` says whether the pattern so far matches the first n words.
  let reached = [true, ...words.map(() => false)];
  for (const part of pattern.split(".")) {
    const before = reached;
    const first = reached.indexOf(true);
    if (first < 0) return false;
    reached = before.map((_, n) =>
      part === "#" ? n >= first : !!before[n - 1] && (part === "*" || part === words[n - 1]),
    );
  }
  return !!reached[words.length];
}
