// One WebSocket with the subprotocol `framegate.v1.json`, which is the server's default.
import { asError, type FramegateError, fromProblem, type Problem, timeoutError } from "./error.js";
import type { Http } from "./http.js";
import { parse, stringify } from "./json.js";
import { Link } from "./link.js";
import type { NewEvent } from "./publisher.js";
import type { Token, Tokens } from "./tokens.js";
import type { ClientOptions, CloudEvent, PresenceChange, Published } from "./types.js";

export type SocketConstructor = NonNullable<ClientOptions["WebSocket"]>;

/** The union of the members of the server's messages. */
export interface Message extends Problem, PresenceChange {
  op: string;
  id?: number;
  sub?: string;
  closing?: boolean;
  lost?: boolean;
  replayed?: boolean;
  anonymous?: boolean;
  cursor: string;
  resumedFrom: string;
  event: CloudEvent;
  ackId: string;
  attempt: number;
  warnings?: string[];
}

export class Socket extends Link {
  /** The receivers of the messages of each subscription, by its name. */
  readonly listeners = new Map<string, (message: Message) => void>();
  readonly welcomed: Promise<void>;
  readonly closed: Promise<FramegateError>;
  /** Whether the upgrade has succeeded. */
  hasOpened = false;
  readonly #socket: WebSocket;
  readonly #pending = new Map<number, (response: Message | undefined) => void>();
  #lastId = 0;
  #watchedAt = 0;
  #isWelcomed?: boolean;
  #pingTimer?: ReturnType<typeof setTimeout>;
  #onClosed!: (error: FramegateError) => void;

  constructor(http: Http, tokens: Tokens, token: Token, Constructor: SocketConstructor) {
    super(http, tokens, token);
    const socket = (this.#socket = new Constructor(http.url("ws").replace("http", "ws")) as WebSocket);
    this.closed = new Promise((resolve) => (this.#onClosed = resolve));
    this.welcomed = new Promise((resolve, reject) => {
      const onWelcome = ({ anonymous }: Message) => {
        token.wasAccepted = this.#isWelcomed = true;
        this.isAnonymous = anonymous;
      };
      socket.onopen = () => {
        this.hasOpened = true;
        this.call({ op: "hello", token: token.value }, onWelcome).then(resolve, reject);
      };
      void this.closed.then(reject);
    });
    socket.onmessage = ({ data }) => this.#onMessage(data);
    socket.onclose = () => this.close();
    // Only Node.js says what has failed.
    socket.onerror = (event) => this.close(asError((event as ErrorEvent).message ?? "WebSocket"));
    this.watch();
  }

  /** Sends an operation and waits for its response. `onSuccess` runs before any later message is handled. */
  call(operation: object, onSuccess?: (response: Message) => void): Promise<void> {
    return new Promise((resolve, reject) => {
      if (this.failure) return reject(this.failure);
      this.#pending.set(++this.#lastId, (response) => {
        if (!response || response.op === "error") return reject(response ? fromProblem(response) : this.failure);
        onSuccess?.(response);
        resolve();
      });
      this.send({ ...operation, id: this.#lastId });
    });
  }

  /** Publishes an ephemeral event, and waits until the server has accepted it. */
  publish(topic: string, event: NewEvent, timeoutMs: number): Promise<Published> {
    const { id, source } = event;
    return new Promise((resolve, reject) => {
      const cancel = this.http.timers.after(timeoutMs, () => reject(timeoutError(timeoutMs)));
      this.call({ op: "publish", topic, event, ephemeral: true })
        .then(() => resolve({ id, source, offset: null, duplicate: false }), reject)
        .finally(cancel);
    });
  }

  /** Closes the socket unless the server answers soon. */
  check(): void {
    this.#watchedAt = 0;
    this.watch(true, this.http.timers.checkMs);
    this.send({ op: "ping" });
  }

  send(operation: object): void {
    if (!this.failure) this.#socket.send(stringify(operation));
  }

  #onMessage(data: string): void {
    if (this.failure) return;
    const { silenceMs } = this.http.timers;
    // Restarting the timers costs more than handling an event.
    if (Math.abs(Date.now() - this.#watchedAt) >= silenceMs / 1000) {
      this.#watchedAt = Date.now();
      this.watch();
      // Scripts cannot see the server's pings, so the client sends its own.
      clearTimeout(this.#pingTimer);
      this.#pingTimer = setTimeout(() => this.send({ op: "ping" }), silenceMs / 3);
    }
    let message: Message;
    try {
      message = parse(data);
    } catch (cause) {
      return this.close(asError(cause));
    }
    this.http.reportWarnings(message);
    const { op, id, sub } = message;
    if (op === "error" && !this.#isWelcomed) this.close(fromProblem(message));
    else if (id) {
      this.#pending.get(id)?.(message);
      this.#pending.delete(id);
    } else if (sub) this.listeners.get(sub)?.(message);
    // A refused login is decided by its error, which may follow the notice.
    else if (message.closing && this.#isWelcomed) this.onClosing(message);
    else if (message.code === "token_expiring") void this.onExpiring();
  }

  protected async refresh({ value }: Token): Promise<void> {
    // A browser sends its cookies only with the handshake.
    if (!value) this.close();
    return this.call({ op: "refresh", token: value }, () => (this.isAnonymous = false));
  }

  protected disconnect(error: FramegateError): void {
    clearTimeout(this.#pingTimer);
    // `close` of the package ws waits for the peer, which may be unreachable.
    const socket = this.#socket as WebSocket & { terminate?(): void };
    if (socket.terminate) socket.terminate();
    else socket.close();
    for (const respond of this.#pending.values()) respond(undefined);
    this.#onClosed(error);
  }
}
