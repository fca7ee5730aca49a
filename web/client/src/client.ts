// The client: its subscriptions, their combined state, and the calls that use plain HTTP requests.
import { closedError, type FramegateError, invalid } from "./error.js";
import { type Call, Http, type Query, TIMEOUT_MS } from "./http.js";
import { isPattern } from "./positions.js";
import { SseTransport } from "./sse.js";
import { type Handler, type Source, Subscriber, type Transport } from "./subscriber.js";
import { checkRange } from "./timers.js";
import type { Need } from "./tokens.js";
import type {
  ClientOptions,
  CloudEvent,
  ConsumeOptions,
  ConsumeSource,
  Delivery,
  HistoryOptions,
  HistoryPage,
  Presence,
  Published,
  PublishOptions,
  State,
  SubscribeOptions,
  Subscription,
  Target,
} from "./types.js";
import { WebSocketTransport } from "./websocket.js";

/** The server's limits for one WebSocket and for one event stream. */
const SUBSCRIPTIONS_MAX = { websocket: 1000, sse: 100 };
/** The server's longest wait for a reply, and half of the time for which it recognizes a repeated publish. */
const TIMEOUT_MAX_MS = 300_000;
/** The extra time in which the server's own timeout of a request can arrive. */
const REPLY_GRACE_MS = 1000;

/** A client of one framegate server. It is connected while it has subscriptions. */
export class Client {
  readonly transport: "websocket" | "sse";
  readonly #options: ClientOptions;
  readonly #http: Http;
  readonly #transport: Transport;
  readonly #subscribers = new Set<Subscriber>();
  /** The end of the latest publish to each target. */
  readonly #publishes = new Map<string, Promise<unknown>>();
  readonly #onOnline = () => this.#http.timers.expire();
  #state: State = "idle";

  constructor(options: ClientOptions = {}) {
    const Socket = options.WebSocket ?? globalThis.WebSocket;
    const { transport = Socket ? "websocket" : "sse" } = options;
    this.#options = options;
    this.#http = new Http(options);
    if (transport === "sse") this.#transport = new SseTransport(this.#http);
    else if (transport !== "websocket") throw invalid("transport", transport, "websocket or sse");
    else if (Socket) this.#transport = new WebSocketTransport(this.#http, Socket);
    else throw invalid("WebSocket", Socket, "a constructor");
    this.transport = transport;
    globalThis.addEventListener?.("online", this.#onOnline);
  }

  get state(): State {
    return this.#state;
  }

  /** Calls `handler` once for each event of a topic or pattern, in order, and awaits it before the next. */
  subscribe<T = unknown>(
    topic: string,
    handler: (event: CloudEvent<T>) => unknown,
    options: SubscribeOptions = {},
  ): Subscription {
    const { from, filter, onLoss, onPresence, onError } = checkFilter(options);
    if (onPresence && isPattern(topic)) throw invalid("topic", topic, "no wildcards");
    return this.#add({ topic }, handler as Handler, { from, filter, onLoss, onPresence, onError });
  }

  /** Consumes a queue or a consumer group. An event is acknowledged when `handler` ends, and returned if it throws. */
  consume<T = unknown>(
    source: ConsumeSource,
    handler: (event: CloudEvent<T>, delivery: Delivery) => unknown,
    { concurrency = 1, retryDelay = 1000, onError }: ConsumeOptions = {},
  ): Subscription {
    const { from, filter, ...names } = checkFilter(source as Source & SubscribeOptions);
    if (!names.queue && !names.group) throw invalid("source", source, "{queue} or {topic, group}");
    checkRange("concurrency", concurrency, 1, 1000);
    checkRange("retryDelay", retryDelay, 0, 86_400_000);
    return this.#add(names, handler as Handler, { from, filter, concurrency, retryDelay, onError });
  }

  /** Publishes an event, and resolves once it is durable. Retries are deduplicated, and keep a target's order. */
  publish(target: Target, data?: unknown, options?: PublishOptions): Promise<Published> {
    return this.#publish(target, data, options);
  }

  async #publish(
    target: Target,
    data: unknown,
    { timeout = TIMEOUT_MS, ...options }: PublishOptions = {},
    right?: Need,
  ): Promise<Published> {
    const deadline = Date.now() + checkRange("timeout", timeout, 1, TIMEOUT_MAX_MS);
    const [need, path] = route(target, "events");
    const call = { path, ...encode(data, options) };
    const send = () =>
      this.#http.call<Published>(right ?? need, { ...call, timeoutMs: Math.max(deadline - Date.now(), 1) });
    const published = this.#publishes.get(path)?.then(send, send) ?? send();
    this.#publishes.set(path, published);
    try {
      return (await published)[0];
    } finally {
      if (this.#publishes.get(path) === published) this.#publishes.delete(path);
    }
  }

  /** Publishes an event and resolves with the first reply. It is not repeated once the server may have accepted it. */
  async request<T = unknown>(
    target: Target,
    data?: unknown,
    { timeout = TIMEOUT_MS, ...options }: PublishOptions = {},
  ): Promise<CloudEvent<T>> {
    const seconds = Math.ceil(checkRange("timeout", timeout, 1, TIMEOUT_MAX_MS) / 1000);
    const [need, path] = route(target, "request");
    const call = {
      path,
      ...encode(data, options, { prefer: `wait=${seconds}` }),
      once: true,
      timeoutMs: seconds * 1000 + REPLY_GRACE_MS,
    };
    return (await this.#http.call<CloudEvent<T>>(need, call))[0];
  }

  /** Answers a request of any protocol. Resolves with `undefined` if the caller is gone. */
  async reply(request: CloudEvent, data?: unknown, options: PublishOptions = {}): Promise<Published | undefined> {
    const { replyto, emcorrelationid } = request;
    if (typeof replyto !== "string") throw invalid("replyto", replyto, "a request");
    const attributes = { ...options.attributes, emcorrelationid: emcorrelationid as string };
    // The address is usually a queue. Each generated one is used once, so one token should cover them all.
    const name = replyto.replace(/^(framegate\.reply\.).*/, "$1*");
    return this.#publish(replyto, data, { ...options, attributes }, { topic: name, queue: name }).catch(
      unlessMissing("queue"),
    );
  }

  /** Reads a page of a topic's retained events. */
  async history<T = unknown>(topic: string, options: HistoryOptions = {}): Promise<HistoryPage<T>> {
    const [events = [], headers] = await this.#read<HistoryPage<T>["events"]>(topic, "history", options);
    const next = headers?.get("framegate-next");
    return { events, next: next ? `offset:${next}` : undefined };
  }

  /** Lists a page of the users who subscribe to a topic. */
  async presence(topic: string, options: { limit?: number; after?: string } = {}): Promise<Presence> {
    return (
      (await this.#read<Presence>(topic, "presence", options))[0] ?? { topic, subscribers: 0, users: [], userCount: 0 }
    );
  }

  /** Queries a topic. One that does not exist is merely unused, because its first event creates it. */
  async #read<T>(topic: string, action: string, query: object): Promise<[T?, Headers?]> {
    const [need, path] = route(topic, action);
    return (await this.#http.call<T>(need, { path, query: query as Query }).catch(unlessMissing("topic"))) ?? [];
  }

  /** Ends all subscriptions and calls. The client cannot be used again. */
  close(): void {
    this.#http.isClosed = true;
    globalThis.removeEventListener?.("online", this.#onOnline);
    for (const subscriber of this.#subscribers) subscriber.end();
    this.#http.timers.expire();
    this.#updateState();
  }

  #add(source: Source, handler: Handler, options: SubscribeOptions & ConsumeOptions): Subscription {
    if (this.#http.isClosed) throw closedError("client");
    checkName(source.queue ?? source.topic);
    if (typeof handler !== "function") throw invalid("handler", handler, "a function");
    checkRange("subscriptions", this.#subscribers.size + 1, 1, SUBSCRIPTIONS_MAX[this.transport]);
    const { tokens } = this.#http;
    const report = options.onError ?? this.#options.onError ?? console.error;
    const onError = (error: FramegateError) => guard(() => report(error));
    const subscriber = new Subscriber(source, handler, { ...options, onError }, tokens.serial, (error) => {
      if (subscriber.isEnded) {
        this.#subscribers.delete(subscriber);
        tokens.release(source, !error);
        this.#transport.remove(subscriber);
      }
      // A cookie that expires during an outage vanishes without a refusal.
      if (error && this.#options.cookies) tokens.discard();
      this.#updateState(error);
    });
    this.#subscribers.add(subscriber);
    tokens.needs.add(source);
    // The server accepts a pattern that the token covers only in part, and skips the other topics.
    if (isPattern(source.topic)) tokens.discard();
    this.#transport.add(subscriber);
    this.#updateState();
    return subscriber;
  }

  #updateState(error?: FramegateError): void {
    const states = [...this.#subscribers].map(({ state }) => state);
    let state: State = error ? "failed" : "idle";
    if (states.includes("new")) state = "connecting";
    if (states.includes("up")) state = "connected";
    if (states.includes("down")) state = "reconnecting";
    if (this.#http.isClosed) state = "closed";
    if (state === this.#state) return;
    this.#state = state;
    guard(() => this.#options.onState?.(state, error));
  }
}

/** Runs a callback whose exception has nowhere else to go. */
function guard(callback: () => void): void {
  try {
    callback();
  } catch (error) {
    console.error(error);
  }
}

/** Returns a function that rethrows any error but a missing object of this kind. A wrong URL also gives 404. */
const unlessMissing =
  (kind: string) =>
  (error: FramegateError): undefined => {
    if (error.status !== 404 || !error.message.startsWith(kind)) throw error;
  };

/**
 * Refuses `filters`, the WebSocket protocol's name for `filter`, because ignoring it would deliver every event. Other
 * unknown options are ignored, since programs may pass objects that have members of their own.
 */
function checkFilter<T extends { filter?: unknown; filters?: unknown }>(options: T): T {
  if (options.filter || !options.filters) return options;
  throw invalid("option", "filters", "filter");
}

function checkName(name: unknown): string {
  // A URL would treat a name of one or two dots as a relative path.
  if (typeof name === "string" && !/^\.{0,2}$/.test(name)) return name;
  throw invalid("name", name, "a topic or queue name");
}

function route(target: Target, action: string): [Need, string] {
  const [kind, name] = typeof target === "string" ? ["topic", target] : ["queue", target?.queue];
  return [{ [kind]: name }, `${kind}s/${encodeURIComponent(checkName(name))}/${action}`];
}

/** Encodes a structured CloudEvent. Its random id lets the server recognize a retry. */
function encode(
  data: unknown,
  { id, attributes, ...unknown }: PublishOptions,
  headers?: Call["headers"],
): Pick<Call, "body" | "headers"> {
  for (const name in unknown) throw invalid("option", name, "id, attributes or timeout");
  const kind = {}.toString.call(data).slice(8, -1);
  // JSON would silently turn a `Blob`, an `ArrayBuffer` or a `Map` into an empty object.
  if (!/^(Object|Array|Date|String|Number|Boolean|Null|Undefined|Uint8Array)$/.test(kind))
    throw invalid("data", kind, "JSON or a Uint8Array");
  const event = {
    specversion: "1.0",
    // The server replaces `~` with the user's name, so that the ids of different users cannot collide.
    source: "/clients/~",
    type: "message",
    ...attributes,
    // `crypto.randomUUID` exists only on secure pages.
    id: id ?? attributes?.id ?? crypto.getRandomValues(new Uint32Array(4)).join("-"),
    ...(kind === "Uint8Array"
      ? { data_base64: btoa([...(data as Uint8Array)].map((byte) => String.fromCharCode(byte)).join("")) }
      : { data }),
  };
  return {
    body: JSON.stringify(event),
    headers: { ...headers, "content-type": "application/cloudevents+json" },
  };
}
