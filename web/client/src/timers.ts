// Timeouts and the delays between attempts.
import { type FramegateError, invalid, isDenial } from "./error.js";
import type { ClientOptions } from "./types.js";

/** The timers of one client. */
export class Timers {
  readonly silenceMs: number;
  /** The wait for a WebSocket to open, if SSE can replace it. Some proxies leave an upgrade unanswered. */
  readonly openMs: number;
  /** The wait for the answer to a ping, when a page has become visible. */
  readonly checkMs: number;
  readonly minMs: number;
  readonly maxMs: number;
  /** Each timer, and whether it is a delay between attempts that the client has chosen itself. */
  readonly #pending = new Map<() => void, boolean>();

  constructor({ silenceTimeout = 45_000, backoff: { min = 500, max = 15_000 } = {} }: ClientOptions) {
    this.silenceMs = checkRange("silenceTimeout", silenceTimeout, 1, 2e9);
    this.openMs = Math.min(silenceTimeout, 10_000);
    this.checkMs = Math.min(silenceTimeout, 3000);
    this.minMs = checkRange("backoff.min", min, 1, 2e9);
    this.maxMs = checkRange("backoff.max", max, 1, 2e9);
  }

  /** Calls `action` after a delay. Returns a function that cancels it. */
  after(ms: number, action: () => void, isBackoff = false): () => void {
    const cancel = () => {
      clearTimeout(timer);
      this.#pending.delete(fire);
    };
    const fire = () => {
      cancel();
      action();
    };
    const timer = setTimeout(fire, ms);
    this.#pending.set(fire, isBackoff);
    return cancel;
  }

  /** Ends every delay and timeout now, which abandons the current connections. */
  expire(): void {
    for (const [fire] of [...this.#pending]) fire();
  }

  /** Starts the attempts that are waiting for their turn. */
  endBackoffs(): void {
    for (const [fire, isBackoff] of [...this.#pending]) if (isBackoff) fire();
  }
}

/** Exponential backoff with jitter for one series of attempts. */
export class Backoff {
  readonly #timers: Timers;
  #failures = 0;
  #attemptedAt = Date.now();

  constructor(timers: Timers) {
    this.#timers = timers;
  }

  async wait(error?: FramegateError, limitMs = Infinity): Promise<void> {
    const { minMs, maxMs } = this.#timers;
    // Only a connection that lasted starts a new series, so that one that fails at once is not retried at once.
    if (Date.now() - this.#attemptedAt > maxMs) this.#failures = 0;
    const ceilingMs = Math.min(maxMs, minMs * 2 ** this.#failures);
    const delayMs = (ceilingMs * (1 + Math.random())) / 2 + (error?.retryAfter ?? 0);
    // The attempt after a denial has another token, and need not wait.
    if (this.#failures++ || !error || !isDenial(error)) {
      await new Promise<void>((resolve) => this.#timers.after(Math.min(delayMs, limitMs), resolve, !error?.retryAfter));
    }
    this.#attemptedAt = Date.now();
  }
}

export function checkRange(name: string, value: number, min: number, max: number): number {
  if (typeof value === "number" && value >= min && value <= max) return value;
  throw invalid(name, value, `${min} to ${max}`);
}
