// Subscriptions over Server-Sent Events.
//
// Browsers allow six connections per origin, so all topic subscriptions with the same filter share one stream, and
// those with presence another. The topics of a stream are fixed, so each change replaces it. If the subscriptions are
// at different positions, the new stream starts at the end of the log, and waits unread while temporary streams bring
// each of them up to that cursor.
// The new stream opens before the old one closes, so that other users see no leave and join.
import { asError, type FramegateError, isDenial } from "./error.js";
import type { Http } from "./http.js";
import { stringify } from "./json.js";
import { Leases } from "./leases.js";
import { isAfter, isCursor, matches, type Start } from "./positions.js";
import { type Message, Stream } from "./stream.js";
import type { Subscriber, Transport } from "./subscriber.js";
import { Backoff } from "./timers.js";
import type { Token, Tokens } from "./tokens.js";

export class SseTransport implements Transport {
  readonly #http: Http;
  readonly #tokens: Tokens;
  readonly #lanes = new Map<unknown, Lane>();

  constructor(http: Http, tokens: Tokens) {
    this.#http = http;
    this.#tokens = tokens;
  }

  add(subscriber: Subscriber): void {
    const key = laneKey(subscriber);
    if (!this.#lanes.has(key)) this.#lanes.set(key, new Lane(this.#http, this.#tokens));
    this.#lanes.get(key)!.add(subscriber);
    // Leases outlive the stream, so any further event would wait for its lease to expire.
    subscriber.onClosing = () => this.remove(subscriber);
  }

  remove(subscriber: Subscriber): void {
    const key = laneKey(subscriber);
    if (!this.#lanes.get(key)?.remove(subscriber)) this.#lanes.delete(key);
  }

  /** A stream has no ping, so it is replaced. That of a consumer stays, because it may hold unread leased events. */
  check(): void {
    for (const [key, lane] of this.#lanes) if (typeof key === "string") lane.replaceStream();
  }
}

// Asking for presence shows the user in every topic of the stream.
const laneKey = (subscriber: Subscriber) =>
  subscriber.credit ? subscriber : `${subscriber.wantsPresence} ${subscriber.filter}`;

/** The subscriptions that share a stream. A lane ends with its last subscription. */
class Lane {
  readonly #http: Http;
  readonly #tokens: Tokens;
  readonly #subscribers = new Set<Subscriber>();
  #main?: Stream;
  /** The stream that is being opened, or that is catching up. */
  #temporary?: Stream;
  /** The subscriptions of the latest request, one of which has caused any refusal. */
  #requested: Subscriber[] = [];
  /** Those of a consumer, which has a lane of its own. A stream's credit is fixed, so it does not prefetch. */
  #leases?: Leases;
  #hasChanged?: boolean;
  #interrupt?: () => void;

  constructor(http: Http, tokens: Tokens) {
    this.#http = http;
    this.#tokens = tokens;
    // Subscriptions that are made together start together.
    queueMicrotask(() => this.#run());
  }

  add(subscriber: Subscriber): void {
    this.#subscribers.add(subscriber);
    this.replaceStream();
  }

  /** Returns the number of remaining subscriptions. */
  remove(subscriber: Subscriber): number {
    this.#subscribers.delete(subscriber);
    this.replaceStream();
    if (!this.#subscribers.size) {
      this.#main?.close();
      this.#temporary?.close();
    }
    return this.#subscribers.size;
  }

  /** Skips the subscriptions that have ended, or have moved to another connection. */
  *#remaining(subscribers: Subscriber[]): Iterable<Subscriber> {
    for (const subscriber of subscribers) if (this.#subscribers.has(subscriber)) yield subscriber;
  }

  #hasAny(subscribers: Subscriber[]): boolean {
    return subscribers.some((subscriber) => this.#subscribers.has(subscriber));
  }

  replaceStream(): void {
    this.#hasChanged = true;
    this.#interrupt?.();
  }

  async #run(): Promise<void> {
    const { timers } = this.#http;
    const tokens = this.#tokens;
    let backoff = new Backoff(timers);
    while (this.#subscribers.size) {
      const subscribers = [...this.#subscribers];
      let token: Token | undefined;
      this.#hasChanged = false;
      try {
        token = await tokens.get();
        if (this.#hasChanged) continue;
        await this.#connect(subscribers, token);
        backoff = new Backoff(timers);
      } catch (cause) {
        const error = asError(cause);
        this.#temporary?.close();
        if (token) tokens.review(error, token, Math.max(...this.#requested.map(({ since }) => since)));
        if (!error.retryable && (await this.#endRefused(error, token!))) continue;
        // While a new subscription waits for its token, the old stream keeps the user present.
        const awaitsToken = this.#main ? isDenial(error) && !this.#main.failure : error.status === 403;
        if (!awaitsToken) {
          this.#main?.close();
          for (const subscriber of this.#remaining(subscribers)) subscriber.onDown(error);
        }
        if (this.#subscribers.size) await backoff.wait(error);
      }
    }
  }

  /** Delivers events until the subscriptions change. */
  async #connect(subscribers: Subscriber[], token: Token): Promise<void> {
    const cohorts = groupByPosition(subscribers);
    const from = cohorts.length > 1 ? "latest" : subscribers[0]!.from;
    const [main, start] = await this.#open(subscribers, from, token, true);
    this.#main?.close();
    this.#main = main;
    this.#temporary = undefined;

    const behind = cohorts.filter(([first]) => first!.from !== from);
    for (const subscriber of this.#remaining(subscribers.filter((subscriber) => subscriber.from === from))) {
      if (start) subscriber.advance(start);
      subscriber.onUp(main);
    }
    for (const cohort of behind) {
      if (!this.#hasAny(cohort)) continue;
      const [stream, first] = await this.#open(cohort, cohort[0]!.from, token);
      for (const subscriber of this.#remaining(cohort)) {
        if (first && !isAfter(first, start!)) subscriber.advance(first);
        subscriber.onUp(stream);
      }
      const isComplete = await this.#deliver(stream, cohort, true, start);
      stream.close();
      if (!isComplete) return;
      for (const subscriber of this.#remaining(cohort)) subscriber.advance(start!);
    }
    // Resuming in the middle of the last events would also deliver their topics' older ones.
    await this.#deliver(main, subscribers, from !== "latest" && subscribers[0]!.wantsLastValues);
  }

  /** Opens a stream. Returns its start cursor too, unless the request named that. */
  async #open(subscribers: Subscriber[], from: Start, token: Token, isMain?: boolean): Promise<[Stream, string?]> {
    const { source, filter, credit, wantsLastValues } = subscribers[0]!;
    const stream = (this.#temporary = new Stream(this.#http, this.#tokens, token));
    if (!this.#subscribers.size) stream.close();
    this.#requested = subscribers;
    await stream.open({
      ...source,
      ...(credit ? { ack: "explicit", credit } : { topic: topicsOf(subscribers), live: true }),
      ...(typeof from === "object" ? { rewind: from.last } : from !== "latest" && { from }),
      ...(wantsLastValues && isCursor(from) && { from: "last_per_topic", lastEventId: from }),
      filter,
      presence: (isMain && subscribers.some(({ wantsPresence }) => wantsPresence)) || undefined,
    });
    return [stream, credit || isCursor(from) ? undefined : (await stream.next()).id];
  }

  /**
   * Delivers a stream's messages up to the cursor `end`, and returns true. Returns false if the subscriptions change
   * first. During a replay, a change is noticed only while a handler holds up the stream, because that handler may be
   * waiting for the change.
   */
  async #deliver(stream: Stream, subscribers: Subscriber[], isReplaying: boolean, end?: string): Promise<boolean> {
    for (;;) {
      for (const subscriber of this.#remaining(subscribers)) {
        const space = subscriber.space();
        if (space) await this.#unlessChanged(() => space);
        if (space && this.#hasChanged) return false;
      }
      if (!this.#hasAny(subscribers)) return !!end;
      const message = await (isReplaying ? stream.next() : this.#unlessChanged(() => stream.next()));
      if (!message) return false;
      const { id, control } = message;
      if (end && id && isAfter(id, end)) {
        if (control?.lost) for (const subscriber of this.#remaining(subscribers)) subscriber.onLoss(end);
        return true;
      }
      for (const subscriber of this.#remaining(subscribers)) this.#dispatch(message, subscriber);
      if (end && (control?.live || (id === end && !control))) return true;
      if (control?.live) isReplaying = false;
    }
  }

  #dispatch({ id, topic, event, control }: Message, subscriber: Subscriber): void {
    const { source, consumer } = subscriber;
    if (consumer) {
      if (control?.lost) subscriber.onLoss(id!);
      if (!event) return;
      this.#leases ??= new Leases(async (op, ids, details) => {
        const body = stringify({ [`${op}s`]: op === "ack" && !details ? ids : ids.map((id) => ({ ...details, id })) });
        return (await this.#http.call<object>({ ...source }, { path: "acks", body }))[0];
      });
      consumer.onDelivery(event, event.framegateackid as string, this.#leases);
    } else if (event && matches(source.topic!, topic ?? event.framegatetopic)) {
      subscriber.onEvent(event, id!, subscriber.isBehind);
    } else if (control?.live) subscriber.isBehind = false;
    else if (control?.lost) subscriber.onLoss(id!);
    else if (control?.presence && control.topic === source.topic) subscriber.onPresence(control.presence, control);
    else if (id) subscriber.advance(id);
  }

  /** Waits for an operation, or returns `undefined` as soon as the subscriptions have changed. */
  #unlessChanged<T>(operation: () => Promise<T>): Promise<T | undefined> {
    return new Promise((resolve, reject) => {
      this.#interrupt = () => resolve(undefined);
      if (this.#hasChanged) this.#interrupt();
      else operation().then(resolve, reject);
    });
  }

  /** Ends the subscriptions that caused a permanent refusal. Returns false if the network prevents finding them. */
  async #endRefused(error: FramegateError, token: Token): Promise<boolean> {
    const requested = this.#requested;
    const added = requested.filter(({ state }) => state !== "up");
    const isAboutAll = requested.length < 2 || (error.status === 401 && error.reason !== "missing");
    for (const suspects of isAboutAll ? [] : [added, requested]) {
      for (const subscriber of this.#remaining(suspects)) {
        try {
          (await this.#open([subscriber], subscriber.from, token, subscriber.wantsPresence))[0].close();
        } catch (cause) {
          const error = asError(cause);
          if (error.retryable) return false;
          if (this.#subscribers.has(subscriber)) subscriber.end(error);
        }
      }
      if (suspects.some((subscriber) => !this.#subscribers.has(subscriber))) return true;
    }
    // If each is accepted alone, together they are too many.
    for (const subscriber of this.#remaining(isAboutAll || !added.length ? requested : added)) subscriber.end(error);
    return true;
  }
}

const topicsOf = (subscribers: Subscriber[]) => [...new Set(subscribers.map(({ source }) => source.topic))];

/** Groups the subscriptions that one request can start. New ones come first, so that they become ready first. */
function groupByPosition(subscribers: Subscriber[]): Subscriber[][] {
  const cohorts = new Map<unknown, Subscriber[]>();
  for (const subscriber of [...subscribers].reverse()) {
    const { from, state, wantsLastValues } = subscriber;
    // Counts and offsets apply to one topic. A loss before a new subscription's cursor does not concern the others.
    const isAlone = typeof from === "object" || from.startsWith("offset:");
    const key = isAlone ? subscriber : `${state === "new"}${wantsLastValues}${from}`;
    cohorts.set(key, [...(cohorts.get(key) ?? []), subscriber]);
  }
  return [...cohorts.values()];
}
