// What a subscriber has received, independently of its transport.
import { Store } from "../lib/store";
import { text, truncate } from "../lib/format";
import { member } from "../lib/json";

/** The sources of events that a playground numbers with the attribute `consoleseq`. */
export const SOURCE_PREFIX = "/framegate/console/";

const ROWS_MAX = 200;
const SOURCES_MAX = 1000;
const DATA_LENGTH_MAX = 2000;
const RETRY_MS_MIN = 500;
const RETRY_MS_MAX = 5000;

export interface CloudEvent {
  id?: string;
  source?: string;
  type?: string;
  subject?: string;
  framegatetopic?: string;
  consoleseq?: number | string;
  data?: unknown;
  data_base64?: string;
}

export interface Row {
  key: number;
  kind: "event" | "note" | "gap";
  text: string;
  /** The id, type and subject of an event. */
  id?: string;
  heading?: string;
  receivedMs: number;
}

export interface FeedState {
  state: "off" | "connecting" | "live" | "reconnecting" | "failed";
  events: number;
  gaps: number;
  reconnects: number;
  cursor?: string;
  /** Newest first. */
  rows: Row[];
}

export interface Subscription {
  topics: string[];
  from: string;
}

/** A subscription that retrying cannot repair. */
export class FatalError extends Error {}

/**
 * Connects once and reports to `feed` until the connection ends or `signal` aborts. `cursors` outlives the
 * connection, so that the next one resumes from it.
 */
export type Transport = (
  feed: Feed,
  subscription: Subscription,
  cursors: Map<string, string>,
  signal: AbortSignal,
) => Promise<void>;

const INITIAL: FeedState = { state: "off", events: 0, gaps: 0, reconnects: 0, rows: [] };

export class Feed {
  readonly store = new Store(INITIAL);
  readonly #transport: Transport;
  readonly #sequences = new Map<string, number>();
  #running?: AbortController;
  #nextKey = 0;
  #retryMs = RETRY_MS_MIN;

  constructor(transport: Transport) {
    this.#transport = transport;
  }

  /** Subscribes, and reconnects until `stop` is called or the server refuses. */
  async start(subscription: Subscription): Promise<void> {
    this.stop();
    const { signal } = (this.#running = new AbortController());
    const cursors = new Map<string, string>();
    this.#sequences.clear();
    this.store.set({ ...INITIAL, state: "connecting" });
    while (!signal.aborted) {
      const error = await this.#transport(this, subscription, cursors, signal).catch(
        (cause: unknown) => cause,
      );
      if (signal.aborted) return;
      if (error instanceof FatalError) {
        this.#running.abort();
        return this.#update({ state: "failed" }, { kind: "gap", text: error.message });
      }
      const { state, reconnects } = this.store.value;
      if (state !== "reconnecting") this.#update({ state: "reconnecting", reconnects: reconnects + 1 });
      await new Promise((resolve) => setTimeout(resolve, this.#retryMs));
      this.#retryMs = Math.min(this.#retryMs * 2, RETRY_MS_MAX);
    }
  }

  stop(): void {
    this.#running?.abort();
    this.#update({ state: "off" });
  }

  onLive(cursor?: string): void {
    this.#retryMs = RETRY_MS_MIN;
    this.#update({ state: "live", cursor: cursor ?? this.store.value.cursor });
  }

  onNote(text: string): void {
    this.#update({}, { kind: "note", text });
  }

  onGap(text: string): void {
    // The sequence numbers would report the same gap again.
    this.#sequences.clear();
    this.#update({ gaps: this.store.value.gaps + 1 }, { kind: "gap", text });
  }

  onEvent(event: CloudEvent, cursor?: string): void {
    this.#checkSequence(event);
    this.#update(
      { events: this.store.value.events + 1, cursor },
      {
        kind: "event",
        id: event.id,
        heading: [event.type, event.subject].filter(Boolean).join(" · "),
        text: truncate(
          text(event.data === undefined ? (event.data_base64 ?? "") : member(event, "data")),
          DATA_LENGTH_MAX,
        ),
      },
    );
  }

  /** Detects missing events end to end, without relying on the server's loss notices. */
  #checkSequence({ source, consoleseq }: CloudEvent): void {
    if (!source?.startsWith(SOURCE_PREFIX) || consoleseq === undefined) return;
    const sequence = Number(consoleseq);
    const previous = this.#sequences.get(source) ?? sequence;
    if (sequence > previous + 1)
      this.onGap(`Events ${previous + 1} to ${sequence - 1} of ${source} are missing.`);
    if (this.#sequences.size >= SOURCES_MAX) this.#sequences.clear();
    this.#sequences.set(source, Math.max(previous, sequence));
  }

  #update(change: Partial<FeedState>, row?: Omit<Row, "key" | "receivedMs">): void {
    let { rows } = this.store.value;
    if (row)
      rows = [{ ...row, key: this.#nextKey++, receivedMs: Date.now() }, ...rows.slice(0, ROWS_MAX - 1)];
    this.store.set({ ...this.store.value, ...change, rows });
  }
}
