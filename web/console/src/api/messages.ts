// Reads and searches the messages of a queue or topic.
import { admin } from "./client";
import type { Message } from "./types";

const PREVIEW_BYTES = 160;

export interface MessagePage {
  messages: Message[];
  /** The position after which the next page starts, unless this is the last. */
  next: number | null;
}

/** Reads up to `max` messages. One request of a search examines only a part, so this repeats it as needed. */
export async function readMessages(
  path: string,
  query: { search: string; after?: number; max: number },
  signal: AbortSignal,
): Promise<MessagePage> {
  const messages: Message[] = [];
  let after = query.after;
  for (;;) {
    const params = { ...query, after, max: query.max - messages.length, data_max: PREVIEW_BYTES };
    const page = await admin<MessagePage>("GET", path, { params, signal });
    messages.push(...page.messages);
    if (!query.search || page.next === null || messages.length >= query.max) {
      return { messages, next: page.next };
    }
    after = page.next;
  }
}
