// Subscriptions over one WebSocket, which is open while there are any.
import { asError, fromProblem, isDenial, networkError } from "./error.js";
import type { Http } from "./http.js";
import { Leases } from "./leases.js";
import { isCursor, isPattern } from "./positions.js";
import { type Message, Socket, type SocketConstructor } from "./socket.js";
import { type Subscriber, type Transport, WAITING_MAX } from "./subscriber.js";
import { Backoff } from "./timers.js";
import type { Token, Tokens } from "./tokens.js";

/** The number of handled topic events after which their credit is returned. */
const ACK_EVERY = WAITING_MAX / 4;

export class WebSocketTransport implements Transport {
  readonly #http: Http;
  readonly #tokens: Tokens;
  readonly #Constructor: SocketConstructor;
  readonly #onBlocked?: () => void;
  /** The subscriptions, and their names on the wire. */
  readonly #names = new Map<Subscriber, string>();
  #lastName = 0;
  #isRunning?: boolean;
  #socket?: Socket;
  #isWelcomed?: boolean;

  /** `onBlocked` is called if the server answers HTTP requests, but no WebSocket opens. */
  constructor(http: Http, tokens: Tokens, Constructor: SocketConstructor, onBlocked?: () => void) {
    this.#http = http;
    this.#tokens = tokens;
    this.#onBlocked = onBlocked;
    this.#Constructor = Constructor;
  }

  get socket(): Socket | undefined {
    return this.#isWelcomed ? this.#socket : undefined;
  }

  add(subscriber: Subscriber): void {
    this.#names.set(subscriber, `${++this.#lastName}`);
    if (this.#isWelcomed) void this.#attach(this.#socket!, subscriber);
    // The token callback learns of all subscriptions that are made together.
    else if (!this.#isRunning) queueMicrotask(() => this.#run());
    this.#isRunning = true;
  }

  remove(subscriber: Subscriber): void {
    const sub = this.#names.get(subscriber)!;
    const socket = this.#socket;
    this.#names.delete(subscriber);
    subscriber.consumer?.leave();
    if (socket?.listeners.delete(sub)) socket.send({ op: "unsubscribe", sub });
    // The socket stays open if the last subscription is replaced at once.
    queueMicrotask(() => this.#names.size || this.#socket?.close());
  }

  check(): void {
    this.socket?.check();
  }

  async #run(): Promise<void> {
    const tokens = this.#tokens;
    const backoff = new Backoff(this.#http.timers);
    while (this.#names.size) {
      const since = Math.max(...[...this.#names.keys()].map(({ since }) => since));
      let token: Token | undefined;
      try {
        token = await tokens.get();
        if (!this.#names.size) break;
        const socket = await this.#connect(token);
        this.#isWelcomed = true;
        for (const subscriber of [...this.#names.keys()]) void this.#attach(socket, subscriber);
        throw await socket.closed;
      } catch (cause) {
        const error = asError(cause);
        this.#isWelcomed = false;
        if (token) tokens.review(error, token, since);
        for (const subscriber of [...this.#names.keys()]) {
          if (!this.#names.has(subscriber)) continue;
          if (error.retryable) subscriber.onDown(error);
          else subscriber.end(error);
        }
        if (this.#names.size) await backoff.wait(error);
      }
    }
    this.#isRunning = false;
  }

  /**
   * Opens a socket and logs in. A browser does not say why an upgrade failed, so WebSockets count as blocked if one
   * fails both before and after the server has answered an HTTP request.
   */
  async #connect(token: Token, isReachable = false): Promise<Socket> {
    const { timers } = this.#http;
    const socket = (this.#socket = new Socket(this.#http, this.#tokens, token, this.#Constructor));
    const giveUp = () => socket.hasOpened || socket.close(networkError("the WebSocket did not open"));
    const cancel = this.#onBlocked && timers.after(timers.openMs, giveUp);
    try {
      await socket.welcomed;
      return socket;
    } catch (error) {
      if (socket.hasOpened || !this.#onBlocked || !this.#names.size) throw error;
      if (isReachable) this.#onBlocked();
      else if ((await this.#http.isReachable(token)) && this.#names.size) return this.#connect(token, true);
      throw error;
    } finally {
      cancel?.();
    }
  }

  /** Subscribes on a socket, and repeats that after a refusal that is temporary or that a new token may end. */
  async #attach(socket: Socket, subscriber: Subscriber): Promise<void> {
    const tokens = this.#tokens;
    const sub = this.#names.get(subscriber)!;
    const backoff = new Backoff(this.#http.timers);
    const { source, filter, credit, wantsPresence } = subscriber;
    const isWanted = () => !socket.failure && this.#names.has(subscriber);
    // The token was discarded if this subscription replaces the last one.
    for (let needsToken = isPattern(source.topic) || this.#names.size === 1; isWanted();) {
      let token = socket.token;
      try {
        if (needsToken) await socket.adopt();
        // Events of the previous socket may still be waiting.
        await subscriber.space();
        if (!isWanted()) return;
        token = socket.token;
        socket.listeners.set(sub, this.#listener(socket, subscriber, sub));
        const { from } = subscriber;
        const operation = {
          op: "subscribe",
          sub,
          ...source,
          // Only SSE has this parameter.
          lease: undefined,
          // In this form, the server refuses an impossible date instead of taking it for an expired cursor.
          from: /^\d+-/.test(`${from}`) ? { time: from } : from === "latest" ? undefined : from,
          ...(subscriber.wantsLastValues && isCursor(from) && { from: "last_per_topic", after: from }),
          filters: filter && JSON.parse(filter),
          presence: wantsPresence || undefined,
          markReplayed: !credit || undefined,
          ack: credit ? "explicit" : "cumulative",
          credit: credit ?? WAITING_MAX,
        };
        return await socket.call(operation, ({ cursor, lost }) => {
          if (!isWanted()) return;
          if (lost) subscriber.onLoss(cursor);
          else if (!credit) subscriber.advance(cursor);
          subscriber.onUp(socket);
        });
      } catch (cause) {
        socket.listeners.delete(sub);
        if (!isWanted()) return;
        const error = tokens.review(asError(cause), token, subscriber.since, false);
        if (!error.retryable) return subscriber.end(error);
        if (isDenial(error)) needsToken = true;
        else subscriber.onDown(error);
        await backoff.wait(error);
      }
    }
  }

  #listener(socket: Socket, subscriber: Subscriber, sub: string): (message: Message) => void {
    let handled = 0;
    const { consumer } = subscriber;
    const leases =
      consumer &&
      new Leases(
        (op, ackIds, details) => socket.call({ ...details, op, sub, ackIds }),
        (count) => socket.call({ op: "prefetch", sub, count }),
      );
    // Otherwise each ack would bring an event that is not handled, and that uses an attempt.
    if (consumer) subscriber.onClosing = () => void socket.call({ op: "pause", sub }).catch(() => {});
    return (message) => {
      const { op, code, cursor, event, ackId } = message;
      if (op === "event" && leases) {
        event.framegateattempt = message.attempt;
        consumer.onDelivery(event, ackId, leases);
      } else if (op === "event") {
        const onHandled = () => ++handled % ACK_EVERY || socket.send({ op: "ack", sub, upTo: cursor });
        subscriber.onEvent(event, cursor, !!message.replayed, onHandled);
      } else if (op === "presence") subscriber.onPresence(message.change, message);
      else if (code === "position") subscriber.advance(cursor);
      else if (code === "lost") subscriber.onLoss(message.resumedFrom);
      // Joining a deleted group would create it again.
      else if (code === "gone") subscriber.end(fromProblem(message));
      else if (op === "error") {
        // The server has ended the subscription. Subscribing again shows whether that is permanent.
        socket.close(fromProblem({ code, detail: message.detail }));
      }
    };
  }
}
