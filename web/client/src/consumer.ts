// Runs the handlers of a queue or group, keeps their events leased, and settles them.
import { asError, type FramegateError } from "./error.js";
import { KeyLocks } from "./keys.js";
import type { Leases } from "./leases.js";
import { Prefetch, WAIT_MAX_MS } from "./prefetch.js";
import { type Outcome, sendOutcome, type Settle } from "./settlement.js";
import type { Settings } from "./subscriber.js";
import type { CloudEvent, Delivery } from "./types.js";

/** A third of the server's lease, so that one late extension does no harm. */
const EXTEND_EVERY_MS = 10_000;
const EXTEND_CHECK_MS = 1000;

interface Leased {
  event: CloudEvent;
  id: string;
  prefetch: Prefetch;
  /** When the event arrived, or when its lease was last extended. */
  leasedAt: number;
  outcome?: Promise<void>;
}

/** What a consumer needs of its subscription. */
interface Owner {
  run(event: CloudEvent, delivery: Delivery): Promise<{ result?: unknown; error?: string }>;
  onUnsettled(event: CloudEvent, error: FramegateError): void;
  /** Called after `close`, once nothing is left to settle. */
  onClosed(): void;
}

export class Consumer {
  readonly #settings: Settings;
  readonly #concurrency: number;
  readonly #owner: Owner;
  /** Only an ordered group has them. */
  readonly #keys?: KeyLocks;
  readonly #waiting: Leased[] = [];
  readonly #running = new Set<Leased>();
  /** The number of events whose handlers have started, until the server has confirmed their outcome. */
  #unsettled = 0;
  /** That of the latest connection. */
  #prefetch?: Prefetch;
  #isClosing?: boolean;
  #extender?: ReturnType<typeof setInterval>;
  #waitTimer?: ReturnType<typeof setTimeout>;

  constructor(settings: Settings, isOrdered: boolean, owner: Owner) {
    this.#settings = settings;
    this.#concurrency = settings.concurrency!;
    this.#owner = owner;
    if (isOrdered) this.#keys = new KeyLocks();
  }

  onDelivery(event: CloudEvent, id: string, leases: Leases): void {
    if (this.#prefetch?.leases !== leases) {
      const created = new Prefetch(leases, this.#concurrency, (wasGranted) => {
        if (wasGranted && this.#prefetch === created) this.#release();
        this.#proceed();
      });
      this.#prefetch = created;
    }
    const prefetch = this.#prefetch;
    // Without prefetching, the server leases only so many events at a time, so the lease of the oldest has ended.
    if (!prefetch.count && !prefetch.isStopping && this.#waiting.length >= this.#concurrency) this.#waiting.shift();
    this.#waiting.push({ event, id, prefetch, leasedAt: Date.now() });
    this.#proceed();
  }

  /** Starts no more handlers. Returns whether something must still be settled. */
  close(): boolean {
    this.#isClosing = true;
    this.#prefetch?.end();
    return !!(this.#unsettled || this.#prefetch?.isStopping);
  }

  /** Sends what it can before the connection is left, and drops the waiting events, which the server delivers again. */
  leave(): void {
    this.#prefetch?.leases.flush();
    this.#release();
    this.#prefetch = undefined;
  }

  end(): void {
    this.#isClosing = true;
    this.leave();
    clearInterval(this.#extender);
    clearTimeout(this.#waitTimer);
  }

  #release(): void {
    const ids = this.#waiting.splice(0).map(({ id }) => id);
    this.#prefetch?.release(ids);
  }

  /** Starts the handlers that have room, unless their events have waited too long. */
  #proceed(): void {
    for (let next; !this.#isClosing && (next = this.#waiting[0]) && !next.prefetch.isStopping;) {
      const now = Date.now();
      const { prefetch } = next;
      if (prefetch.count && now - next.leasedAt >= WAIT_MAX_MS) return prefetch.stop();
      if (this.#running.size < this.#concurrency) {
        void this.#handle(this.#waiting.shift()!, now);
        continue;
      }
      if (!prefetch.count) return;
      this.#waitTimer ??= setTimeout(() => {
        this.#waitTimer = undefined;
        this.#proceed();
      }, next.leasedAt + WAIT_MAX_MS - now);
      return;
    }
    if (this.#isClosing && !this.close()) this.#owner.onClosed();
  }

  async #handle(leased: Leased, startedAt: number): Promise<void> {
    const { event, id, prefetch } = leased;
    const { checkOptions, warn, retryDelay } = this.#settings;
    const settle: Settle = (op, details) => prefetch.leases.settle(op, id, details);
    const finish = (op: "ack" | "nack", options?: Outcome) =>
      (leased.outcome ??= sendOutcome(settle, op, options ?? {}, (member, reason) =>
        warn(`the ${member} of "${event.jobid ?? event.id}" was not stored: ${reason}`),
      ));
    const finishEarly = (op: "ack" | "nack", options?: Outcome) => {
      checkOptions(op, options);
      // The handler need not await it: a failure is reported below.
      finish(op, options).catch(() => {});
      return leased.outcome!;
    };
    this.#running.add(leased);
    this.#unsettled++;
    this.#extender ??= setInterval(() => this.#extend(), EXTEND_CHECK_MS);
    const key = event.partitionkey;
    const unlock = this.#keys && key !== undefined ? await this.#keys.acquire(key, leased.leasedAt, settle) : () => {};
    if (unlock && !this.#isClosing) {
      const { result, error } = await this.#owner.run(event, {
        ack: (options) => finishEarly("ack", options),
        nack: (options) => finishEarly("nack", options),
      });
      // A message without `jobid` gets its error too, because in a job queue it becomes a job when it fails.
      if (error !== undefined) void finish("nack", { delay: retryDelay, error });
      else void finish("ack", event.jobid === undefined ? undefined : { result });
      prefetch.onHandled(Math.max(Date.now() - startedAt, 0), event.framegateattempt === 1);
    }
    unlock?.();
    this.#running.delete(leased);
    this.#proceed();
    try {
      await leased.outcome;
    } catch (cause) {
      this.#owner.onUnsettled(event, asError(cause));
    }
    this.#unsettled--;
    if (this.#isClosing) this.#proceed();
  }

  #extend(): void {
    const now = Date.now();
    for (const leased of this.#running) {
      // The clock may have been set back.
      if (leased.outcome || Math.abs(now - leased.leasedAt) < EXTEND_EVERY_MS - EXTEND_CHECK_MS) continue;
      leased.leasedAt = now;
      leased.prefetch.leases.settle("extend", leased.id).catch(() => {});
    }
    if (this.#running.size) return;
    clearInterval(this.#extender);
    this.#extender = undefined;
  }
}
