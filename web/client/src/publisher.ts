// Publishes stored events. A target has one request at a time, which keeps the order, and it carries all that wait.
//
// The server stores a batch whole or not at all. A refused one is sent again in smaller parts, until the event at
// fault is alone and gets its own error. That also finds the room that a queue, a rate limit or a proxy leaves.
import { type FramegateError, timeoutError } from "./error.js";
import type { Http } from "./http.js";
import { stringify } from "./json.js";
import type { Need } from "./tokens.js";
import type { CloudEvent, Published } from "./types.js";

/** The server's default limit. */
const BATCH_EVENTS_MAX = 1000;
/** In UTF-8, this stays below nginx's default limit of 1 MiB. */
const BATCH_CHARS_MAX = 256 * 1024;
/** A batch ends at its first deadline, which may cost a later call this part of its timeout. */
const TIMEOUT_SLACK = 0.1;

export type NewEvent = Pick<CloudEvent, "id" | "source">;

interface Publish extends NewEvent {
  json: string;
  need: Need;
  timeoutMs: number;
  deadline: number;
  resolve(published: Published): void;
  reject(error: unknown): void;
  timer?: ReturnType<typeof setTimeout>;
}

/** The calls of one target that have not been sent. */
interface Lane {
  waiting: Publish[];
  latestDeadline: number;
}

/** The publishes of one login. */
export class Publisher {
  readonly #http: Http;
  readonly #lanes = new Map<string, Lane>();
  #charsMax = BATCH_CHARS_MAX;

  constructor(http: Http) {
    this.#http = http;
  }

  publish(path: string, need: Need, event: NewEvent, timeoutMs: number): Promise<Published> {
    return new Promise((resolve, reject) => {
      const deadline = Date.now() + timeoutMs;
      const { id, source } = event;
      const publish: Publish = { id, source, json: stringify(event), need, timeoutMs, deadline, resolve, reject };
      const { waiting, latestDeadline } = this.#laneOf(path, deadline);
      waiting.push(publish);
      if (deadline >= latestDeadline) return;
      // An earlier call may keep this one waiting beyond its timeout.
      publish.timer = setTimeout(() => {
        publish.deadline = 0;
        reject(timeoutError(timeoutMs));
      }, timeoutMs);
    });
  }

  #laneOf(path: string, deadline: number): Lane {
    const lane = this.#lanes.get(path) ?? { waiting: [], latestDeadline: 0 };
    if (!lane.latestDeadline) {
      this.#lanes.set(path, lane);
      // Calls that are made together are sent together.
      queueMicrotask(() => this.#run(path, lane.waiting));
    }
    lane.latestDeadline = Math.max(lane.latestDeadline, deadline);
    return lane;
  }

  async #run(path: string, waiting: Publish[]): Promise<void> {
    for (let countMax = BATCH_EVENTS_MAX; waiting[0];) {
      const first = waiting[0];
      const leftMs = first.deadline - Date.now();
      let count = 1;
      let chars = first.json.length;
      for (let next; leftMs > 0 && count < countMax && (next = waiting[count]); count++) {
        const lostMs = next.deadline - first.deadline;
        if (lostMs < 0 || lostMs > next.timeoutMs * TIMEOUT_SLACK || chars + next.json.length > this.#charsMax) break;
        chars += next.json.length;
      }
      const batch = waiting.splice(0, count);
      for (const { timer } of batch) clearTimeout(timer);
      try {
        if (leftMs <= 0) throw this.#http.closedBy ?? timeoutError(first.timeoutMs);
        await this.#send(path, batch, leftMs);
        countMax = Math.min(2 * countMax, BATCH_EVENTS_MAX);
      } catch (cause) {
        const { status = 0, index } = cause as FramegateError;
        if (count > 1 && status >= 400 && status < 500) {
          if (status === 413 && index === undefined) this.#charsMax = chars / 2;
          countMax = Math.min(index ?? count >> 1, count - 1) || 1;
          waiting.unshift(...batch);
        } else for (const { reject } of batch) reject(cause);
      }
    }
    this.#lanes.delete(path);
  }

  async #send(path: string, batch: Publish[], timeoutMs: number): Promise<void> {
    const { need, json, resolve } = batch[0]!;
    if (batch.length === 1) {
      const headers = { "content-type": "application/cloudevents+json" };
      return resolve((await this.#http.call<Published>(need, { path, headers, body: json, timeoutMs }))[0]);
    }
    const [{ results }] = await this.#http.call<{ results?: Published[] }>(need, {
      path,
      headers: { "content-type": "application/cloudevents-batch+json", prefer: "results=each" },
      body: `[${batch.map(({ json }) => json)}]`,
      timeoutMs,
      isDivisible: true,
    });
    // During a rolling update, a node of 0.1.4 confirms a batch without its results.
    batch.forEach(({ id, source, resolve }, n) => resolve(results?.[n] ?? { id, source, offset: null, duplicate: false }));
  }
}
