// Publishes numbered CloudEvents, so that a subscriber can tell whether it has missed one.
import { path, request } from "../api/client";
import { isJson, RawJson } from "../lib/json";
import { SOURCE_PREFIX } from "./feed";

export interface Draft {
  topic: string;
  type: string;
  data: string;
}

function randomId(): string {
  // `crypto.randomUUID` is missing on pages that are served without TLS.
  const bytes = crypto.getRandomValues(new Uint8Array(8));
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
}

export class Publisher {
  /** Each topic has its own sequence, because a subscriber may receive only some topics. */
  readonly #topics = new Map<string, { source: string; published: number }>();

  /** Resolves with the event's id once it is durable. */
  async publish({ topic, type, data }: Draft): Promise<string> {
    const sequence = this.#topics.get(topic) ?? { source: SOURCE_PREFIX + randomId(), published: 0 };
    this.#topics.set(topic, sequence);
    const body = {
      specversion: "1.0",
      id: randomId(),
      source: sequence.source,
      type,
      consoleseq: sequence.published + 1,
      datacontenttype: isJson(data) ? "application/json" : "text/plain",
      data: isJson(data) ? new RawJson(data) : data,
    };
    const headers = { "content-type": "application/cloudevents+json" };
    await request("POST", path`v1/topics/${topic}/events`, { body, headers });
    sequence.published += 1;
    return body.id;
  }
}
