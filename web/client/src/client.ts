// The client: its subscriptions, their combined state, and the calls that use plain HTTP requests.
import { closedError, FramegateError, guard, invalid, isDenial } from "./error.js";
import { type Call, Http, type Query, TIMEOUT_MS } from "./http.js";
import { Jobs, Schedules } from "./jobs.js";
import { stringify } from "./json.js";
import { knownOptions, type OptionKind, unknownOptions } from "./options.js";
import { Pool } from "./pool.js";
import { isPattern } from "./positions.js";
import { CREDIT_MAX } from "./prefetch.js";
import { type NewEvent, Publisher } from "./publisher.js";
import { type Handler, type Settings, type Source, Subscriber } from "./subscriber.js";
import { Backoff, checkRange } from "./timers.js";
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
import { checkName, JSON_KIND, kindOf, randomId } from "./values.js";

/** The server's limit for one WebSocket. */
const SUBSCRIPTIONS_MAX = 1000;
/** The server's longest wait for a reply, and half of the time for which it recognizes a repeated publish. */
const TIMEOUT_MAX_MS = 300_000;
/** The extra time in which the server's own timeout of a request can arrive. */
const REPLY_GRACE_MS = 1000;

/** A client of one framegate server. It is connected while it has subscriptions. */
export class Client {
  /** Adds, reads, reschedules and cancels jobs. `consume` runs them. */
  readonly jobs: Jobs = new Jobs(() => this.#http);
  /** Manages the schedules that add jobs. */
  readonly schedules: Schedules = new Schedules(() => this.#http);
  readonly #options: ClientOptions;
  readonly #pool: Pool;
  #http: Http;
  #publisher: Publisher;
  readonly #pageListeners = Object.entries({
    online: () => this.#http.timers.expire(),
    // A page in the back/forward cache would keep its connections, and so its user's presence.
    pagehide: () => {
      // Another user may have logged in by the time the page returns.
      this.#pool.discardTokens();
      this.#pool.suspend("the page is hidden");
    },
    pageshow: () => this.#pool.resume(this.#http),
    // A connection often dies unnoticed while a device sleeps.
    visibilitychange: () => globalThis.document?.hidden || this.#pool.check(),
  });
  #state: State = "idle";
  #isClosed = false;

  constructor(options: ClientOptions = {}) {
    this.#options = options;
    this.#http = new Http(options);
    this.#publisher = new Publisher(this.#http);
    this.#checkOptions("client", options);
    this.#checkOptions("backoff", options.backoff);
    this.#pool = new Pool(options, this.#http);
    for (const [name, listener] of this.#pageListeners) globalThis.addEventListener?.(name, listener, true);
  }

  /** The transport in use. It becomes `sse` when the client finds that WebSockets are blocked. */
  get transport(): "websocket" | "sse" {
    return this.#pool.transport;
  }

  get state(): State {
    return this.#state;
  }

  /**
   * Replaces the option `token` after a login or logout. Unfinished calls fail, so that none is sent as another user.
   * Subscriptions resume with the new token, and end if it does not allow them.
   */
  setToken(token: ClientOptions["token"]): void {
    if (this.#isClosed) throw closedError("client");
    const previous = this.#http;
    const reason = "the token was replaced";
    this.#http = new Http({ ...this.#options, token });
    this.#publisher = new Publisher(this.#http);
    this.#pool.suspend(reason);
    previous.close(new FramegateError("closed", reason));
    this.#pool.resume(this.#http);
  }

  /** Calls `handler` once for each event of a topic or pattern, in order, and awaits it before the next. */
  subscribe<T = unknown>(
    topic: string,
    handler: (event: CloudEvent<T>) => unknown,
    options: SubscribeOptions = {},
  ): Subscription {
    const { from, filter, load, onLoss, onPresence, onError, end, onEnd } = this.#checkOptions("subscribe", options);
    if ([end ?? []].flat().some((type) => !type || typeof type !== "string")) throw invalid("end", end, "event types");
    if (load !== undefined && typeof load !== "function") throw invalid("load", load, "a function");
    if (onPresence && isPattern(topic)) throw invalid("topic", topic, "no wildcards");
    return this.#add({ topic }, handler as Handler, { from, filter, load, onLoss, onPresence, onError, end, onEnd });
  }

  /**
   * Consumes a queue or a consumer group. An event is acknowledged when `handler` ends, and returned if it throws.
   * For a job, the handler's return value is stored as the result, and an exception fails the attempt.
   */
  consume<T = unknown>(
    source: ConsumeSource,
    handler: (event: CloudEvent<T>, delivery: Delivery) => unknown,
    options: ConsumeOptions = {},
  ): Subscription {
    const { from, filter, ...names } = knownOptions("source", source) as Source & SubscribeOptions;
    if (!names.queue && !names.group) throw invalid("source", source, "{queue} or {topic, group}");
    this.#checkOptions("source", source);
    // A group has its own retry schedule.
    const delay = names.group ? undefined : 1000;
    const { concurrency = 1, retryDelay = delay, onError } = this.#checkOptions("consume", options);
    checkRange("concurrency", concurrency, 1, CREDIT_MAX);
    checkRange("retryDelay", retryDelay ?? 0, 0, 86_400_000);
    return this.#add(names, handler as Handler, { from, filter, concurrency, retryDelay, onError });
  }

  /** Publishes an event, and resolves once it is durable. A target's calls keep their order, and share requests. */
  async publish(target: Target, data?: unknown, options: PublishOptions = {}): Promise<Published> {
    const { ephemeral } = this.#checkOptions("publish", options);
    return ephemeral ? this.#publishEphemeral(target, data, options) : this.#publish(target, data, options);
  }

  /** Sends an event at once, and only once: a late typing indicator or pointer position would be wrong. */
  async #publishEphemeral(topic: Target, data: unknown, options: PublishOptions): Promise<Published> {
    if (typeof topic !== "string") throw invalid("target", topic, "a topic for an ephemeral event");
    const timeoutMs = checkRange("timeout", options.timeout ?? TIMEOUT_MS, 1, TIMEOUT_MAX_MS);
    const [need, path] = route(topic, "events");
    const event = toEvent(data, options);
    const http = this.#http;
    const socket = this.#pool.socketFor(topic);
    try {
      if (socket) return await socket.publish(topic, event, timeoutMs);
    } catch (error) {
      // An HTTP request gets a new token if the socket's lacks the permission.
      if (!isDenial(error as FramegateError)) throw http.closedBy ?? error;
    }
    const call = { path, query: { ephemeral: true }, ...encode(event), once: true, timeoutMs };
    return (await http.call<Published>(need, call))[0];
  }

  #publish(target: Target, data: unknown, options: PublishOptions, right?: Need): Promise<Published> {
    const { timeout = TIMEOUT_MS } = options;
    checkRange("timeout", timeout, 1, TIMEOUT_MAX_MS);
    const [need, path] = route(target, "events");
    return this.#publisher.publish(path, right ?? need, toEvent(data, options), timeout);
  }

  /** Publishes an event and resolves with the first reply. It is not repeated once the server may have accepted it. */
  async request<T = unknown>(
    target: Target,
    data?: unknown,
    { timeout = TIMEOUT_MS, ...options }: Omit<PublishOptions, "ephemeral"> = {},
  ): Promise<CloudEvent<T>> {
    this.#checkOptions("request", options);
    const seconds = Math.ceil(checkRange("timeout", timeout, 1, TIMEOUT_MAX_MS) / 1000);
    const [need, path] = route(target, "request");
    const call = {
      path,
      ...encode(toEvent(data, options), { prefer: `wait=${seconds}` }),
      once: true,
      timeoutMs: seconds * 1000 + REPLY_GRACE_MS,
    };
    return (await this.#http.call<CloudEvent<T>>(need, call))[0];
  }

  /** Answers a request of any protocol. Resolves with `undefined` if the caller is gone. */
  async reply(
    request: CloudEvent,
    data?: unknown,
    options: Omit<PublishOptions, "ephemeral"> = {},
  ): Promise<Published | undefined> {
    this.#checkOptions("request", options);
    const { replyto, emcorrelationid } = request;
    if (typeof replyto !== "string") throw invalid("replyto", replyto, "a request");
    const attributes = { ...options.attributes, emcorrelationid: emcorrelationid as string };
    // The address is usually a queue. Each generated one is used once, so one token should cover them all.
    const name = replyto.replace(/^(framegate\.reply\.).*/, "$1*");
    return this.#publish(replyto, data, { ...options, attributes }, { topic: name, queue: name }).catch(
      unlessMissing("queue"),
    );
  }

  /** Reads a page of a topic's retained events. An unused topic has none. */
  async history<T = unknown>(topic: string, options: HistoryOptions = {}): Promise<HistoryPage<T>> {
    const query = { ...options, filter: options?.filter && JSON.stringify([options.filter].flat()) };
    const [events = [], headers] = await this.#read<HistoryPage<T>["events"]>(topic, "history", query);
    const next = headers?.get("framegate-next");
    const isLost = headers?.get("x-framegate-resume") === "gap";
    return { events, next: next ? `offset:${next}` : undefined, ...(isLost && { lost: true }) };
  }

  /** Returns the `from` with which a subscription to this topic or pattern receives every later event. */
  async cursor(topic: string): Promise<string> {
    const [need, path] = route(topic, "cursor");
    return (await this.#http.call<{ cursor: string }>(need, { path }))[0].cursor;
  }

  /** Lists a page of the users who subscribe to a topic. */
  async presence(topic: string, options: { limit?: number; after?: string } = {}): Promise<Presence> {
    return (
      (await this.#read<Presence>(topic, "presence", options))[0] ?? { topic, subscribers: 0, users: [], userCount: 0 }
    );
  }

  /** Queries a topic. One that does not exist is merely unused, because its first event creates it. */
  async #read<T>(topic: string, action: "history" | "presence", query: object): Promise<[T?, Headers?]> {
    this.#checkOptions(action, query);
    const [need, path] = route(topic, action);
    const call = { path, query: knownOptions(action, query) as Query };
    return (await this.#http.call<T>(need, call).catch(unlessMissing("topic"))) ?? [];
  }

  /** Ends all subscriptions and calls. The client cannot be used again. */
  close(): void {
    this.#isClosed = true;
    for (const [name, listener] of this.#pageListeners) globalThis.removeEventListener?.(name, listener, true);
    for (const subscriber of this.#pool.subscribers) subscriber.end();
    this.#http.close(closedError("client"));
    this.#updateState();
  }

  /** Warns of unknown options, and returns `options`. */
  #checkOptions<T extends object | undefined>(kind: OptionKind, options: T): T {
    this.#http.reportWarnings({ warnings: unknownOptions(kind, options) });
    return options;
  }

  #add(source: Source, handler: Handler, options: SubscribeOptions & ConsumeOptions): Subscription {
    if (this.#isClosed) throw closedError("client");
    checkName(source.queue ?? source.topic);
    if (typeof handler !== "function") throw invalid("handler", handler, "a function");
    checkRange("subscriptions", this.#pool.subscribers.length + 1, 1, SUBSCRIPTIONS_MAX);
    const report = options.onError ?? this.#options.onError ?? console.error;
    const onError = (error: FramegateError) => guard(() => report(error));
    const settings: Settings = {
      ...options,
      onError,
      warn: (message) => this.#http.reportWarnings({ warnings: [message] }),
      checkOptions: (kind, options) => this.#checkOptions(kind, options),
      newBackoff: () => new Backoff(this.#http.timers),
      findEvents: async (types) => {
        const filter = { any: types.map((type) => ({ exact: { type } })) };
        return (await this.history(source.topic!, { from: "latest", filter })).events;
      },
    };
    const subscriber = new Subscriber(source, handler, settings, (error) => {
      if (subscriber.isEnded) this.#pool.remove(subscriber, !error);
      // A cookie that expires during an outage vanishes without a refusal.
      if (error && this.#options.cookies) this.#pool.discardTokens();
      this.#updateState(error);
    });
    this.#pool.add(subscriber);
    this.#updateState();
    return subscriber;
  }

  #updateState(error?: FramegateError): void {
    const states = this.#pool.subscribers.map(({ state }) => state);
    let state: State = error ? "failed" : "idle";
    if (states.includes("new")) state = "connecting";
    if (states.includes("up")) state = "connected";
    if (states.includes("down")) state = "reconnecting";
    if (this.#isClosed) state = "closed";
    if (state === this.#state) return;
    this.#state = state;
    guard(() => this.#options.onState?.(state, error));
  }
}

/** Returns a function that rethrows any error but a missing object of this kind. A wrong URL also gives 404. */
const unlessMissing =
  (kind: string) =>
  (error: FramegateError): undefined => {
    if (error.status !== 404 || !error.message.startsWith(kind)) throw error;
  };

function route(target: Target, action: string): [Need, string] {
  const [kind, name] = typeof target === "string" ? ["topic", target] : ["queue", target?.queue];
  return [{ [kind]: name }, `${kind}s/${encodeURIComponent(checkName(name))}/${action}`];
}

/** Builds a CloudEvent. Its random id lets the server recognize a retry. */
function toEvent(data: unknown, { id, type, attributes }: PublishOptions): NewEvent {
  const kind = kindOf(data);
  if (!JSON_KIND.test(kind) && kind !== "Uint8Array") throw invalid("data", kind, "JSON or a Uint8Array");
  const event = {
    specversion: "1.0",
    // The server replaces `~` with the user's name, so that the ids of different users cannot collide.
    source: "/clients/~",
    ...attributes,
    type: type ?? attributes?.type ?? "message",
    id: id ?? (attributes?.id as string | undefined) ?? randomId(),
    ...(kind === "Uint8Array"
      ? { data_base64: btoa([...(data as Uint8Array)].map((byte) => String.fromCharCode(byte)).join("")) }
      : { data }),
  };
  return event;
}

function encode(event: object, headers?: Call["headers"]): Pick<Call, "body" | "headers"> {
  return {
    body: stringify(event),
    headers: { ...headers, "content-type": "application/cloudevents+json" },
  };
}
