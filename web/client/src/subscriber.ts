// A subscription's position, its state and its bounded queue of events, independent of the transport.
import { Consumer } from "./consumer.js";
import { closedError, FramegateError, fromProblem } from "./error.js";
import type { Link } from "./link.js";
import { isCursor, isPattern, type Start, toStart } from "./positions.js";
import { messageOf } from "./settlement.js";
import type { Socket } from "./socket.js";
import type { Backoff } from "./timers.js";
import type { Need } from "./tokens.js";
import type {
  CloudEvent,
  ConsumeOptions,
  Delivery,
  PresenceChange,
  SubscribeOptions,
  Subscription,
  User,
} from "./types.js";

/** The number of events that may wait for the handler of a topic subscription. */
export const WAITING_MAX = 256;

export interface Source extends Need {
  group?: string;
  member?: string;
  distribution?: string;
}

export type Handler = (event: CloudEvent, delivery: Delivery) => unknown;
export interface Settings extends SubscribeOptions, ConsumeOptions {
  onError: (error: FramegateError) => void;
  warn: (message: string) => void;
  /** Warns of unknown options of `ack` and `nack`. */
  checkOptions: (kind: "ack" | "nack", options?: object) => void;
  /** Reads the topic's latest events of the given types. */
  findEvents: (types: string[]) => Promise<CloudEvent[]>;
  newBackoff: () => Backoff;
}

/** Carries subscriptions over one kind of connection. */
export interface Transport {
  /** The WebSocket, while it is logged in. */
  readonly socket?: Socket;
  add(subscriber: Subscriber): void;
  /** Stops calling the subscriber, which may continue on another transport. */
  remove(subscriber: Subscriber): void;
  /** Makes sure that the connections are alive. */
  check(): void;
}

const toUser = ({ user, name, info }: Partial<User>): User => ({ user: user!, name, ...(info && { info }) });

export class Subscriber implements Subscription {
  readonly ready: Promise<void>;
  cursor: string | undefined;
  readonly source: Source;
  /** A JSON array, which later changes to the caller's object cannot affect. */
  readonly filter: string | undefined;
  readonly wantsPresence: boolean;
  /** Whether it started at `last_per_topic`, and so needs the last values again if a reconnection loses events. */
  readonly wantsLastValues: boolean;
  /** The number of unsettled events of a queue or group, without prefetching. Topic subscriptions have none. */
  readonly credit: number | undefined;
  readonly consumer: Consumer | undefined;
  /** The token serial when the subscription joined its group. */
  since = 0;
  /** Where the next connection starts. It is ahead of `cursor` while events wait for the handler. */
  from: Start;
  state: "new" | "up" | "down" | "ended" = "new";
  /** Whether past or missed events may still arrive. It outlasts the event streams that a change of rooms replaces. */
  isBehind: boolean;
  /** Called when `close` has to wait for running handlers. */
  onClosing?: () => void;

  readonly #handler: Handler;
  readonly #settings: Settings;
  readonly #endTypes: string[];
  /** The start cursor, until it is known whether its event has already ended the subscription. */
  #uncheckedStart?: string;
  readonly #onState: (error?: FramegateError) => void;
  #settleReady!: (error?: FramegateError) => void;
  #waiting: (() => Promise<void>)[] = [];
  #isRunning?: boolean;
  #hadLogin?: boolean;
  /** Whether the first `load` has been queued. */
  #hasLoaded?: boolean;
  #space?: Promise<void>;
  #onSpace?: () => void;
  #users = new Map<string, User>();
  #userCount = 0;

  constructor(source: Source, handler: Handler, settings: Settings, onState: (error?: FramegateError) => void) {
    this.source = source;
    this.filter = settings.filter ? JSON.stringify([settings.filter].flat()) : undefined;
    this.wantsPresence = !!settings.onPresence;
    this.credit = settings.concurrency;
    if (this.credit) {
      this.consumer = new Consumer(settings, source.distribution === "ordered", {
        run: (event, delivery) => this.#run(() => handler(event, delivery)),
        onUnsettled: ({ id }, error) => {
          const message = `event "${id}" may be delivered again: ${error.message}`;
          if (!this.isEnded) settings.onError(this.#error(error.code, message, error));
        },
        onClosed: () => this.end(),
      });
    }
    this.from = toStart(settings.from ?? "latest");
    this.wantsLastValues = this.from === "last_per_topic";
    this.isBehind = this.from !== "latest";
    if (isCursor(this.from)) this.cursor = this.from;
    this.#endTypes = [settings.end ?? []].flat();
    // A pattern has no history in which to look.
    if (this.#endTypes.length && !isPattern(source.topic)) this.#uncheckedStart = this.cursor;
    this.#handler = handler;
    this.#settings = settings;
    this.#onState = onState;
    this.ready = new Promise((resolve, reject) => (this.#settleReady = (error) => (error ? reject(error) : resolve())));
    // Awaiting `ready` is optional, because `onError` gets the same error.
    this.ready.catch(() => {});
  }

  get isEnded(): boolean {
    return this.state === "ended";
  }

  close(): void {
    // The running handlers of a queue or group must still settle their events.
    if (this.consumer?.close()) this.onClosing?.();
    else this.end();
  }

  /** Ends the subscription at once, with the refusal that caused it. */
  end(refusal?: FramegateError): void {
    if (this.isEnded) return;
    const error = refusal && this.#error(refusal.code, refusal.message, refusal);
    this.state = "ended";
    this.consumer?.end();
    this.#waiting = [];
    this.#onSpace?.();
    this.#settleReady(error ?? closedError("subscription"));
    this.#onState(error);
    if (error) this.#settings.onError(error);
  }

  onUp({ isAnonymous }: Link): void {
    // The server would accept the pattern for its public topics, and skip the others without a notice.
    if (isAnonymous && this.#hadLogin && isPattern(this.source.topic)) {
      this.end(fromProblem({ code: "unauthenticated", detail: "the login has ended", status: 401, reason: "missing" }));
    }
    if (this.isEnded) return;
    this.#hadLogin = !isAnonymous;
    this.state = "up";
    this.#settleReady();
    // The position is fixed by now, so the events cover every change that `load` does not see.
    if (this.#settings.load && !this.#hasLoaded) this.#enqueue(() => this.#load());
    this.#hasLoaded = true;
    const start = this.#uncheckedStart;
    this.#uncheckedStart = undefined;
    if (start) this.#enqueue(() => this.#completeIfLast(start));
    this.#onState();
  }

  onDown(error: FramegateError): void {
    if (this.isEnded) return;
    this.state = "down";
    this.isBehind = this.from !== "latest";
    this.consumer?.leave();
    this.#onState(error);
  }

  /** Returns a promise if the transport must wait before it accepts more events. */
  space(): Promise<void> | undefined {
    if (this.#waiting.length < WAITING_MAX) return;
    return (this.#space ??= new Promise((resolve) => (this.#onSpace = resolve)));
  }

  /** Records that every event up to `cursor` has been received. */
  advance(cursor: string): void {
    if (this.isEnded) return;
    this.from = cursor;
    if (!this.#isRunning) this.cursor = cursor;
  }

  onEvent(event: CloudEvent, cursor: string, isReplayed: boolean, onHandled?: () => void): void {
    const marked = { ...event, framegatecursor: cursor, framegatereplayed: isReplayed };
    this.#enqueueAt(cursor, async () => {
      await this.#run(() => (this.#handler as (event: CloudEvent) => unknown)(marked));
      onHandled?.();
      if (this.#endTypes.includes(event.type)) this.#complete(cursor);
    });
  }

  onLoss(cursor: string): void {
    const { load, onLoss, onError } = this.#settings;
    const report = () => onError(this.#error("lost", "events may have been lost"));
    // A new group has no cursor.
    if (this.credit) return report();
    this.#hasLoaded = true;
    this.#enqueueAt(cursor, async () => {
      if (onLoss || !load) await this.#run(onLoss ?? report);
      if (load) await this.#load();
    });
  }

  onPresence(change: PresenceChange["change"], message: Partial<PresenceChange>): void {
    const { user, users = [], userCount = 0 } = message;
    if (change === "sync") this.#users = new Map(users.map((entry) => [entry.user, toUser(entry)]));
    else if (change === "join") this.#users.set(user!, toUser(message));
    else this.#users.delete(user!);
    this.#userCount = change === "sync" ? userCount : this.#userCount + (change === "join" ? 1 : -1);
    const update = { change, ...toUser(message), users: [...this.#users.values()], userCount: this.#userCount };
    if (!this.isEnded) void this.#run(() => this.#settings.onPresence?.(update));
  }

  /** Calls `load` until it succeeds, because later events would otherwise change a stale state. */
  async #load(): Promise<void> {
    const backoff = this.#settings.newBackoff();
    while (!this.isEnded && (await this.#run(this.#settings.load!, "load")).error !== undefined) await backoff.wait();
  }

  /** Ends the subscription after its last event, unless it has been closed meanwhile. */
  #complete(cursor: string): void {
    if (this.isEnded) return;
    this.cursor = cursor;
    this.end();
    void this.#run(() => this.#settings.onEnd?.());
  }

  /** Ends a subscription that resumes after its last event, and so would wait forever. */
  async #completeIfLast(start: string): Promise<void> {
    try {
      const events = await this.#settings.findEvents(this.#endTypes);
      if (events.some(({ framegatecursor }) => framegatecursor === start)) this.#complete(start);
    } catch (cause) {
      if (this.isEnded) return;
      this.#settings.warn(`cannot tell whether "${this.source.topic}" has already ended: ${messageOf(cause)}`);
    }
  }

  #enqueueAt(cursor: string, task: () => Promise<unknown>): void {
    this.#enqueue(async () => {
      await task();
      this.cursor = cursor;
    });
    this.advance(cursor);
  }

  #enqueue(task: () => Promise<void>): void {
    if (this.isEnded) return;
    this.#waiting.push(task);
    if (!this.#isRunning) void this.#work();
  }

  async #work(): Promise<void> {
    this.#isRunning = true;
    for (let task; (task = this.#waiting.shift());) {
      this.#onSpace?.();
      this.#space = this.#onSpace = undefined;
      await task();
    }
    this.#isRunning = false;
    if (!this.isEnded && isCursor(this.from)) this.cursor = this.from;
  }

  /** Runs one of the application's callbacks, and returns its result or the message of its exception. */
  async #run(callback: () => unknown, name = "handler"): Promise<{ result?: unknown; error?: string }> {
    try {
      return { result: await callback() };
    } catch (cause) {
      const error = messageOf(cause);
      this.#settings.onError(this.#error(name, `the ${name} failed: ${error}`, { cause }));
      return { error };
    }
  }

  #error(code: string, message: string, details?: Partial<FramegateError>): FramegateError {
    const target = this.source.queue ?? this.source.topic;
    return new FramegateError(code, `${target}: ${message}`, { ...details, target });
  }
}
