// The names, ids and data of requests.
import { invalid } from "./error.js";

/** JSON would silently turn another kind, such as a `Blob`, an `ArrayBuffer` or a `Map`, into an empty object. */
export const JSON_KIND = /^(Object|Array|Date|String|Number|BigInt|Boolean|Null|Undefined)$/;

export const kindOf = (value: unknown): string => ({}).toString.call(value).slice(8, -1);

export function checkName(name: unknown, expected = "a topic or queue name"): string {
  // A URL would treat a name of one or two dots as a relative path.
  if (typeof name === "string" && !/^\.{0,2}$/.test(name)) return name;
  throw invalid("name", name, expected);
}

/** The words of 64 ids, because each call of `getRandomValues` is slow. */
const words = new Uint32Array(256);
let usedWords = words.length;

/** `crypto.randomUUID` exists only on secure pages, and React Native has no `crypto` at all. */
export function randomId(): string {
  if (usedWords === words.length) {
    words.set(globalThis.crypto?.getRandomValues(words) ?? words.map(() => Math.random() * 2 ** 32));
    usedWords = 0;
  }
  return words.subarray(usedWords, (usedWords += 4)).join("-");
}
