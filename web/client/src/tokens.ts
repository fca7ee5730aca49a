// The token that all connections and requests of a client share.
import { FramegateError, isDenial } from "./error.js";
import type { Timers } from "./timers.js";
import type { ClientOptions } from "./types.js";

export interface Token {
  value: string | undefined;
  /** Counts the calls of the token callback. */
  serial: number;
  wasAccepted?: boolean;
}

/** What a subscription or a request needs a right for. */
export interface Need {
  topic?: string;
  queue?: string;
}

export class Tokens {
  /** The needs of the open subscriptions and the running requests. */
  readonly needs = new Set<Need>();
  readonly isRenewable: boolean;
  /** The serial of the newest token. A higher one was requested with knowledge of every present need. */
  serial = 0;
  readonly #source: ClientOptions["token"];
  readonly #timers: Timers;
  #current?: Promise<Token>;

  constructor(source: ClientOptions["token"], timers: Timers) {
    this.isRenewable = typeof source === "function";
    this.#source = source;
    this.#timers = timers;
  }

  get(): Promise<Token> {
    return (this.#current ??= this.#request(++this.serial));
  }

  /** Makes `get` request another token, unless it has done so since `token`. */
  discard(token?: Token): void {
    if (this.isRenewable && (!token || token.serial === this.serial)) this.#current = undefined;
  }

  /**
   * Marks a denial as retryable if another token may succeed. `since` is the serial at which the need arose, so each
   * need causes at most one renewal for missing rights.
   */
  review(error: FramegateError, token: Token, since: number, isLogin = error.status === 401): FramegateError {
    if (!isDenial(error)) return error;
    const isOutdated = token.serial <= since || error.reason === "token_expired" || (isLogin && !!token.wasAccepted);
    if (error.reason === "token_not_yet_valid") error.retryable = true;
    else if (this.isRenewable && (isOutdated || isLogin)) {
      error.retryable = isOutdated;
      this.discard(token);
    }
    return error;
  }

  async #request(serial: number): Promise<Token> {
    const source = this.#source;
    if (typeof source !== "function") return { value: source, serial };
    const names = (kind: keyof Need) => [...new Set([...this.needs].flatMap((need) => need[kind] ?? []))];
    let cancel!: () => void;
    try {
      const value = await Promise.race([
        new Promise<never>(
          (_, reject) => (cancel = this.#timers.after(this.#timers.silenceMs, () => reject("timeout"))),
        ),
        (async () => source({ topics: names("topic"), queues: names("queue") }))(),
      ]);
      if (value != null && typeof value !== "string") throw new TypeError(`expected a string, not ${typeof value}`);
      return { value: value || undefined, serial };
    } catch (cause) {
      this.#current = undefined;
      throw new FramegateError("token_callback", `the token callback failed: ${cause}`, { retryable: true, cause });
    } finally {
      cancel();
    }
  }
}
