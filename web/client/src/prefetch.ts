// Decides how many events a consumer takes beyond its concurrency.
//
// It starts with none, and grows to what the handlers finish in `AHEAD_MS`, so a slow handler gets none. When the
// handlers turn slow, it drops to none again, and the waiting events return to the server without using an attempt.
import type { Leases } from "./leases.js";

const AHEAD_MS = 20;
/** The longest that prefetched events may wait. It is far below a lease, so they need no extension. */
export const WAIT_MAX_MS = 200;
/** The number of handlers whose time is measured before the first step, and the largest factor of a step. */
const SAMPLES_MIN = 8;
const GROWTH = 4;
/** The server's limit on the unsettled events of a subscription. */
export const CREDIT_MAX = 1000;

/** The prefetching of one connection. */
export class Prefetch {
  readonly leases: Leases;
  count = 0;
  /** While true, no handler may start, because an event that is on its way could overtake a released one. */
  isStopping = false;
  readonly #concurrency: number;
  /** Receives whether the waiting events must be released. */
  readonly #onStopped: (wasGranted: boolean) => void;
  #countMax: number;
  #wasGranted = false;
  #handled = 0;
  #busyMs = 0;

  constructor(leases: Leases, concurrency: number, onStopped: (wasGranted: boolean) => void) {
    this.leases = leases;
    this.#concurrency = concurrency;
    this.#onStopped = onStopped;
    this.#countMax = leases.prefetch ? CREDIT_MAX - concurrency : 0;
  }

  onHandled(durationMs: number, isFirstAttempt: boolean): void {
    // An event that crashes its worker should not take others with it again.
    if (this.isStopping || !(this.count || isFirstAttempt)) return;
    this.#handled++;
    this.#busyMs += durationMs / this.#concurrency;
    // A handler that blocks the thread leaves the waiting events unread, so their age would not show this.
    if (this.count && this.#busyMs > WAIT_MAX_MS) return this.stop();
    if (this.#handled < Math.max(this.count, SAMPLES_MIN)) return;
    const count = Math.floor(Math.min(this.#handled * Math.min(AHEAD_MS / this.#busyMs, GROWTH), this.#countMax));
    this.#handled = this.#busyMs = 0;
    if (count > this.count) void this.#grow(count);
  }

  stop(): void {
    if (!this.count) return;
    this.count = this.#handled = this.#busyMs = 0;
    this.isStopping = true;
    const onStopped = () => {
      this.isStopping = false;
      this.#onStopped(this.#wasGranted);
    };
    this.leases.prefetch!(0).then(onStopped, onStopped);
  }

  /** Stops for good. */
  end(): void {
    this.#countMax = 0;
    this.stop();
  }

  /** Returns events to the server. If that fails, the end of their leases does it. */
  release(ids: string[]): void {
    if (ids.length && this.#wasGranted) this.leases.send("release", ids).catch(() => {});
  }

  async #grow(count: number): Promise<void> {
    try {
      await this.leases.prefetch!((this.count = count));
      this.#wasGranted = true;
    } catch {
      // The server refuses it for jobs and under a delivery limit.
      this.end();
    }
  }
}
