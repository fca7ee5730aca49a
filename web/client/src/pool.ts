// Assigns subscriptions to connections.
//
// Usually, all subscriptions form one group, which has one token and one connection. A new subscription joins the last
// group. If a group's token becomes too large, its newest subscriptions move to a later group.
import { FramegateError, invalid, networkError } from "./error.js";
import type { Http } from "./http.js";
import { isPattern, matches } from "./positions.js";
import type { Socket, SocketConstructor } from "./socket.js";
import { SseTransport } from "./sse.js";
import type { Subscriber, Transport } from "./subscriber.js";
import { type Need, TOKEN_BYTES_MAX, type Tokens } from "./tokens.js";
import type { ClientOptions } from "./types.js";
import { WebSocketTransport } from "./websocket.js";

/** The server's limit on the topics of an event stream. */
const STREAM_TOPICS_MAX = 100;

interface Group {
  subscribers: Set<Subscriber>;
  tokens: Tokens;
  transport: Transport;
}

export class Pool {
  transport: "websocket" | "sse";
  readonly #Socket: SocketConstructor;
  readonly #canFallBack: boolean;
  /** Each subscription and its group. It has no group while the pool is suspended. */
  readonly #members = new Map<Subscriber, Group | undefined>();
  #groups: Group[] = [];
  /** Absent while the pool is suspended. */
  #http?: Http;

  constructor(options: ClientOptions, http: Http) {
    const Socket = options.WebSocket ?? globalThis.WebSocket;
    const { transport = Socket ? "websocket" : "sse" } = options;
    if (transport !== "websocket" && transport !== "sse") throw invalid("transport", transport, "websocket or sse");
    if (transport === "websocket" && !Socket) throw invalid("WebSocket", Socket, "a constructor");
    this.transport = transport;
    this.#Socket = Socket;
    // React Native's `fetch` cannot read a stream.
    this.#canFallBack = !options.transport && "body" in (globalThis.Response?.prototype ?? {});
    this.#http = http;
  }

  get subscribers(): Subscriber[] {
    return [...this.#members.keys()];
  }

  /** Returns the WebSocket that receives a topic. Its token is the one most likely to allow publishing there. */
  socketFor(topic: string): Socket | undefined {
    for (const [{ source, state }, group] of this.#members) {
      if (state === "up" && source.topic && matches(source.topic, topic)) return group?.transport.socket;
    }
    return undefined;
  }

  add(subscriber: Subscriber): void {
    const group = this.#http && this.#groupWithSpace();
    this.#members.set(subscriber, group);
    if (!group) return;
    const { subscribers, tokens, transport } = group;
    subscribers.add(subscriber);
    subscriber.since = tokens.serial;
    tokens.subscriptions.add(subscriber.source);
    // The server accepts a pattern that the token covers only in part, and skips the other topics.
    if (isPattern(subscriber.source.topic)) tokens.discard();
    transport.add(subscriber);
  }

  remove(subscriber: Subscriber, wasGranted: boolean): void {
    // An application closes its subscriptions at a logout, so the next token may be another user's.
    if (this.#members.size === 1) this.discardTokens();
    this.#detach(subscriber, wasGranted);
    this.#members.delete(subscriber);
  }

  discardTokens(): void {
    this.#http?.discardTokens();
    for (const { tokens } of this.#groups) tokens.discard();
  }

  /** Replaces the connections that have died unnoticed, and reconnects without further delay. */
  check(): void {
    for (const { transport } of this.#groups) transport.check();
    this.#http?.timers.endBackoffs();
  }

  /** Closes all connections. The subscriptions keep their positions. */
  suspend(reason: string): void {
    this.#http = undefined;
    for (const subscriber of this.subscribers) this.#detach(subscriber);
    this.#groups = [];
    for (const subscriber of this.subscribers) {
      if (subscriber.state === "up") subscriber.onDown(networkError(reason));
    }
  }

  resume(http: Http): void {
    if (this.#http) return;
    this.#http = http;
    for (const subscriber of this.subscribers) this.add(subscriber);
  }

  #detach(subscriber: Subscriber, wasGranted = false): void {
    const group = this.#members.get(subscriber);
    if (!group) return;
    this.#members.set(subscriber, undefined);
    group.subscribers.delete(subscriber);
    group.tokens.release(subscriber.source, wasGranted);
    group.transport.remove(subscriber);
    // The only group stays, so that its socket survives if its last subscription is replaced at once.
    if (!group.subscribers.size && this.#groups.length > 1) this.#groups.splice(this.#groups.indexOf(group), 1);
  }

  #groupWithSpace(): Group {
    const last = this.#groups.at(-1);
    const hasSpace = last && (this.transport === "websocket" || last.subscribers.size < STREAM_TOPICS_MAX);
    return hasSpace ? last : this.#addGroup();
  }

  #addGroup(): Group {
    const http = this.#http!;
    const tokens = this.#groups.length ? http.tokens.fork() : http.tokens;
    const onBlocked = this.#canFallBack ? () => this.#fallBack(http) : undefined;
    const transport =
      this.transport === "sse"
        ? new SseTransport(http, tokens)
        : new WebSocketTransport(http, tokens, this.#Socket, onBlocked);
    const group = { subscribers: new Set<Subscriber>(), tokens, transport };
    tokens.onTooLarge = (needs, bytes) => this.#split(group, needs, bytes);
    this.#groups.push(group);
    return group;
  }

  #fallBack(http: Http): void {
    this.transport = "sse";
    this.suspend("WebSockets are blocked");
    this.resume(http);
  }

  /** Shrinks a group whose token for `needs` was too large. A subscription that is too large by itself ends. */
  #split(group: Group, needs: Need[], bytes: number): void {
    const subscribers = [...group.subscribers];
    // The subscription that caused it may have been closed meanwhile.
    if (needs.some((need, index) => need !== subscribers[index]?.source)) return;
    if (needs.length === 1) {
      const message = `its token has ${bytes} bytes; the limit is ${TOKEN_BYTES_MAX}`;
      return subscribers[0]!.end(new FramegateError("token_too_large", message));
    }
    // A single name may account for most of the size, so at most half of the names move at once.
    const fitting = Math.floor(needs.length * Math.max(TOKEN_BYTES_MAX / bytes, 0.5));
    const started = subscribers.findIndex(({ state }) => state === "new");
    if (group === this.#groups.at(-1)) this.#addGroup();
    for (const subscriber of subscribers.slice(Math.min(Math.max(fitting, started), needs.length - 1))) {
      this.#detach(subscriber);
      this.add(subscriber);
    }
  }
}
