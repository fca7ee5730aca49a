// Turns the manual's text and a reader's question into the terms that the search compares.
import { stemmer } from "stemmer";

export const WORD = /[\p{L}\p{N}_]+/gu;

/** Words that a question needs for its grammar, and that say nothing about its subject. */
const STOP_WORDS = new Set(
  `a about an and are as at be by can could did do does for from how i if in into is it its me my of on or our should
   so that the their there this to was we what when where which why with without would you your`.split(
    /\s+/,
  ),
);

/** Names that the stemmer would take for plurals, and so confuse with `http` or `amqp`. */
const NAMES = new Set(["amqps", "https", "mqtts", "nats"]);

/** Common words and abbreviations for which the manual has another term. A question searches for both. */
const SYNONYMS = new Map([
  ["auth", "login"],
  ["authentication", "login"],
  ["authorization", "permissions"],
  ["availability", "cluster"],
  ["config", "configuration"],
  ["cron", "schedule"],
  ["delete", "remove"],
  ["dlq", "dead letter"],
  ["failover", "cluster"],
  ["forgotten", "forgot"],
  ["ha", "cluster"],
  ["https", "tls"],
  ["k8s", "kubernetes"],
  ["kick", "disconnect"],
  ["send", "publish"],
  ["ssl", "tls"],
  ["ui", "console"],
  ["update", "upgrade"],
  ["version", "release"],
]);

export const splitWords = (text: string): string[] => text.match(WORD) ?? [];

/** Returns the stems of a word. A name such as `topic_age_ms_max` is found as a whole and by its parts. */
export function termsOf(word: string): string[] {
  const lower = word.toLowerCase();
  if (STOP_WORDS.has(lower)) return [];
  if (NAMES.has(lower)) return [lower];
  const parts = lower.split("_").filter(Boolean).map(stemmer);
  return lower.includes("_") ? [lower, ...parts] : parts;
}

export function withSynonyms(question: string): string {
  const words = splitWords(question.toLowerCase());
  // The question's own last word stays last, because it may be unfinished.
  return [...words.flatMap((word) => SYNONYMS.get(word) ?? []), ...words].join(" ");
}
