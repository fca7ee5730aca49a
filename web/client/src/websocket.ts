// Subscriptions over one WebSocket, which is open while there are any.
import { asError, fromProblem, isDenial } from "./error.js";
import type { Http } from "./http.js";
import { isPattern } from "./positions.js";
import { type Message, Socket, type SocketConstructor } from "./socket.js";
import { type Subscriber, type Transport, WAITING_MAX } from "./subscriber.js";
import { Backoff } from "./timers.js";
import type { Token } from "./tokens.js";

/** The number of handled topic events after which their credit is returned. */
const ACK_EVERY = WAITING_MAX / 4;

export class WebSocketTransport implements Transport {
  readonly #http: Http;
  readonly #Constructor: SocketConstructor;
  /** The subscriptions, and their names on the wire. */
  readonly #names = new Map<Subscriber, string>();
  #lastName = 0;
  #isRunning?: boolean;
  #socket?: Socket;
  #isWelcomed?: boolean;

  constructor(http: Http, Constructor: SocketConstructor) {
    this.#http = http;
    this.#Constructor = Constructor;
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
    if (socket?.listeners.delete(sub)) socket.send({ op: "unsubscribe", sub });
    // The socket stays open if the last subscription is replaced at once.
    queueMicrotask(() => this.#names.size || this.#socket?.close());
  }

  async #run(): Promise<void> {
    const { tokens, timers } = this.#http;
    const backoff = new Backoff(timers);
    while (this.#names.size) {
      const since = Math.max(...[...this.#names.keys()].map(({ since }) => since));
      let token: Token | undefined;
      try {
        token = await tokens.get();
        if (!this.#names.size) break;
        const socket = (this.#socket = new Socket(this.#http, token, this.#Constructor));
        await socket.welcomed;
        this.#isWelcomed = true;
        for (const subscriber of [...this.#names.keys()]) void this.#attach(socket, subscriber);
        throw await socket.closed;
      } catch (cause) {
        const error = asError(cause);
        this.#isWelcomed = false;
        if (token) tokens.review(error, token, since);
        for (const subscriber of [...this.#names.keys()]) {
          if (error.retryable) subscriber.onDown(error);
          else subscriber.end(error);
        }
        if (this.#names.size) await backoff.wait(error);
      }
    }
    this.#isRunning = false;
  }

  /** Subscribes on a socket, and repeats that after a refusal that is temporary or that a new token may end. */
  async #attach(socket: Socket, subscriber: Subscriber): Promise<void> {
    const { tokens, timers } = this.#http;
    const sub = this.#names.get(subscriber)!;
    const backoff = new Backoff(timers);
    const { source, filter, credit, wantsPresence } = subscriber;
    const isWanted = () => !socket.failure && !subscriber.isEnded;
    for (let needsToken = isPattern(source.topic); isWanted();) {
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
          // In this form, the server refuses an impossible date instead of taking it for an expired cursor.
          from: /^\d+-/.test(`${from}`) ? { time: from } : from === "latest" ? undefined : from,
          filters: filter && JSON.parse(filter),
          presence: wantsPresence || undefined,
          ack: credit ? "explicit" : "cumulative",
          credit: credit ?? WAITING_MAX,
        };
        return await socket.call(operation, ({ cursor, lost }) => {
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
    return (message) => {
      const { op, code, cursor, event, ackId } = message;
      if (op === "event" && subscriber.credit) {
        event.framegateattempt = message.attempt;
        subscriber.onDelivery(event, (op, details) => socket.call({ ...details, op, sub, ackIds: [ackId] }));
      } else if (op === "event") {
        subscriber.onEvent(event, cursor, () => ++handled % ACK_EVERY || socket.send({ op: "ack", sub, upTo: cursor }));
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
