// Cursors and topic patterns, with which the subscriptions of one event stream are told apart.
import type { From } from "./types.js";

/** `generation.shard:position` in base 36. */
const CURSOR = /^([0-9a-z]+)\.0:([0-9a-z]+)$/;
/** An event that no topic retains has its predecessor's position, and a generation that is higher by less than this. */
const ORDINALS = 1n << 44n;

export const isCursor = (from: From): from is string => typeof from === "string" && CURSOR.test(from);

/** Returns whether the cursor `a` is later than `b`. Both must come from the same log. */
export function isAfter(a: string, b: string): boolean {
  const difference = (part: number) => number(a, part) - number(b, part);
  const [positions, generations] = [difference(2), BigInt.asIntN(64, difference(1))];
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
    const [before, first] = [reached, reached.indexOf(true)];
    if (first < 0) return false;
    reached = before.map((_, n) =>
      part === "#" ? n >= first : !!before[n - 1] && (part === "*" || part === words[n - 1]),
    );
  }
  return !!reached[words.length];
}
