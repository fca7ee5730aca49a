// The public types. Durations are in milliseconds.
import type { FramegateError } from "./error.js";

export interface ClientOptions {
  /** The server's HTTP address, with any path prefix. Defaults to the server that served this module. */
  url?: string;
  /** A token, or a function that gets a new one whenever the client needs it. */
  token?: string | TokenCallback;
  /** Sends the browser's cookies with HTTP requests. */
  cookies?: boolean;
  /** The transport of subscriptions. By default, the client uses SSE only if WebSockets are missing or blocked. */
  transport?: "websocket" | "sse";
  /** Replaces the global `WebSocket`, which Node.js 20 lacks. */
  WebSocket?: new (url: string) => unknown;
  vhost?: string;
  /** The silence after which a connection is replaced. It must exceed the server's `heartbeat_s`. Default 45,000. */
  silenceTimeout?: number;
  /** The first and the longest delay between attempts. Defaults 500 and 15,000. */
  backoff?: { min?: number; max?: number };
  /** Receives each change of `state`, and the error that caused it. */
  onState?: (state: State, error?: FramegateError) => void;
  /** Receives the errors of subscriptions that have no `onError`. Defaults to `console.error`. */
  onError?: (error: FramegateError) => void;
  /** Receives warnings, such as about the pattern `orders*` or a failing `token` function. Defaults to `console.warn`. */
  onWarning?: (message: string) => void;
}

/** Gets a token for the names in present and recent use. Returning `undefined` logs in with a cookie, or anonymously. */
export type TokenCallback = (names: {
  topics: string[];
  queues: string[];
}) => string | undefined | Promise<string | undefined>;

/** `idle` has no subscriptions, and `failed` has none because the server refused the last one. */
export type State = "idle" | "connecting" | "connected" | "reconnecting" | "failed" | "closed";

/** A topic's name, or a queue. */
export type Target = string | { queue: string };

export interface CloudEvent<T = unknown> {
  specversion: string;
  id: string;
  source: string;
  type: string;
  subject?: string;
  time?: string;
  datacontenttype?: string;
  /** An integer beyond `Number.MAX_SAFE_INTEGER`, of either sign, is a `bigint`. */
  data?: T;
  data_base64?: string;
  /** The topic or routing key with which the event was published. */
  framegatetopic: string;
  /** The publisher, as the server authenticated it. */
  framegateuser?: string;
  /** When the server received the event, as an RFC 3339 time. */
  framegatetime?: string;
  /** The event's position in its topic. Only the stored events of topic subscriptions and of history have it. */
  framegateoffset?: string;
  /** Whether the event is ephemeral, so that history and webhooks lack it. Only topic subscriptions have it. */
  framegateephemeral?: boolean;
  /** The `from` that continues after this event. Events of queues and groups have none. */
  framegatecursor?: string;
  /** Whether a topic subscription was catching up, from its `from` or after a reconnection, when it got this event. */
  framegatereplayed?: boolean;
  /** The delivery attempt of a queue or group, starting at 1. */
  framegateattempt?: number;
  /** The id of the job that a queue delivers. */
  jobid?: string;
  [extension: string]: unknown;
}

/** A filter of the CloudEvents Subscriptions API. */
export type Filter =
  | { exact: Record<string, string> }
  | { prefix: Record<string, string> }
  | { suffix: Record<string, string> }
  | { all: Filter[] }
  | { any: Filter[] }
  | { not: Filter }
  | { sql: string };

/** A start position. Other strings are a cursor, an RFC 3339 time or `offset:N`. */
export type From = "latest" | "earliest" | "last_per_topic" | (string & {}) | Date | { last: number };

export interface SubscribeOptions {
  from?: From;
  filter?: Filter | Filter[];
  /**
   * Loads the application's state, at the start and after each loss. Events wait until it has succeeded, and some may
   * be older than what it has loaded. If it throws, the error goes to `onError`, and it is called again.
   */
  load?: () => unknown;
  /** Called in order with the events where some may be missing. Without it or `load`, a loss goes to `onError`. */
  onLoss?: () => unknown;
  /** Follows the users of a topic without wildcards. */
  onPresence?: (change: PresenceChange) => void;
  onError?: (error: FramegateError) => void;
  /** Closes the subscription once its handler has finished the first event of such a type. */
  end?: string | readonly string[];
  /** Called when `end` has closed the subscription, but not after `close` or an error. */
  onEnd?: () => unknown;
}

export type ConsumeSource =
  | { queue: string; accept?: string }
  | {
      topic: string;
      group: string;
      /** The start of a new group: `latest`, `earliest`, a cursor, an RFC 3339 time or `offset:N`. */
      from?: string | Date;
      member?: string;
      /** `ordered` handles the events of each `partitionkey` one at a time, in order, with any `concurrency`. */
      distribution?: "balanced" | "sticky" | "ordered" | "filtered";
      /** The group's delivery limit, after which an event becomes a dead letter. There is none by default. */
      maxAttempts?: number;
      /** The group's delays between attempts, in milliseconds. The last one repeats. */
      scheduleMs?: number[];
      filter?: Filter | Filter[];
      /** `json` converts the data of other protocols to JSON. */
      accept?: string;
    };

export interface ConsumeOptions {
  /** The number of events that are handled at once: 1 by default and at most 1,000. */
  concurrency?: number;
  /**
   * The delay before an event whose handler threw is delivered again. The default is 1,000 for a queue, and the retry
   * schedule for a group. A job uses its own backoff.
   */
  retryDelay?: number;
  onError?: (error: FramegateError) => void;
}

/** Settles an event before its handler ends. Only the first call counts. */
export interface Delivery {
  /** Acknowledges the event. A job stores `result`, which is JSON of at most 255 KiB. */
  ack(options?: { result?: unknown }): Promise<void>;
  /**
   * Returns the event after `delay`, or dead-letters it if `requeue` is false. With `error`, a text or an `Error`, a job
   * instead fails its attempt, stores the message and waits for its backoff.
   */
  nack(options?: { delay?: number; requeue?: boolean; error?: unknown }): Promise<void>;
}

export interface Subscription {
  /** Resolves once the server has accepted the subscription, and rejects if it ends before that. */
  readonly ready: Promise<void>;
  /** The `from` that continues after the last handled event of a topic subscription. */
  readonly cursor: string | undefined;
  /** Starts no more handlers. A consumer still settles the events whose handlers are running. */
  close(): void;
}

export interface PublishOptions {
  /** The event's id, by which the server recognizes a repeated publish of this user. Random by default. */
  id?: string;
  /** The event's type, such as `order.paid`. Default `message`. */
  type?: string;
  /** Other CloudEvents attributes, such as `subject`. */
  attributes?: Record<string, string | number | boolean>;
  /** How long to retry a publish, or to wait for a reply. Default 30,000, and at most 300,000. */
  timeout?: number;
  /** Makes `publish` send the event only to a topic's current subscribers. It is neither stored nor retried. */
  ephemeral?: boolean;
}

export interface Published {
  id: string;
  source: string;
  offset: number | null;
  /** Whether the server already had an event with this `source` and `id`. */
  duplicate: boolean;
  cursor?: string;
}

export interface HistoryOptions {
  /** `earliest` (default), `latest` for the newest page, a cursor, an RFC 3339 time, `offset:N` or a page's `next`. */
  from?: string | Date;
  /** Returns only events before this offset, such as the `framegateoffset` of the oldest event loaded. */
  before?: number | string;
  until?: string | Date;
  limit?: number;
  reverse?: boolean;
  /** Returns only matching events. One call searches at most 10,000 events. */
  filter?: Filter | Filter[];
  /** `json` converts the data of other protocols to JSON. */
  accept?: string;
}

export interface HistoryPage<T = unknown> {
  events: (CloudEvent<T> & { framegatecursor: string; framegateoffset: string; framegatetime: string })[];
  /** The `from` of the next page, unless this is the last. */
  next?: string;
  /** Set if events from `from` on may be missing, for example because they have expired. */
  lost?: true;
}

export interface User {
  user: string;
  /** The `name` claim of the user's token. */
  name?: string;
  /** The `info` claim of the user's token, such as `{ avatar: "/ann.png" }`. */
  info?: Record<string, unknown>;
}

export interface Presence {
  topic: string;
  subscribers: number;
  /** Anonymous readers see no users. */
  users?: (User & { connections: number; since: string })[];
  userCount?: number;
  /** The `after` of the next page. */
  next?: string | null;
}

export interface PresenceChange extends Partial<User> {
  /** `sync` replaces the list, at the start and after each reconnection. */
  change: "sync" | "join" | "leave";
  /** The users after this change. A `sync` lists at most 1,000. */
  users: User[];
  userCount: number;
}
