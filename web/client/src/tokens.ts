// The token that a group of subscriptions and requests share.
import { FramegateError, isDenial } from "./error.js";
import type { Timers } from "./timers.js";
import type { ClientOptions } from "./types.js";

export interface Token {
  value: string | undefined;
  /** Counts the calls of the token callback. */
  serial: number;
  receivedAtMs: number;
  wasAccepted?: boolean;
}

/** What a subscription or a request needs a right for. */
export interface Need {
  topic?: string;
  queue?: string;
}

/** The server's limit. It allows as many scopes as fit in this size. */
export const TOKEN_BYTES_MAX = 16_384;
/** By default, nginx and Apache refuse a header of more than 8 KiB. */
const HEADER_BYTES_MAX = 8000;
/** The number of past needs that are remembered. */
const PAST_NEEDS_MAX = 32;
/** The server fetches its key set at most once in 10 s, so it may not know the key of a new token until then. */
const NEW_KEY_WAIT_MS = 15_000;

export class Tokens {
  readonly subscriptions = new Set<Need>();
  readonly requests = new Set<Need>();
  /** Whether the callback has returned a token that a proxy may refuse. Requests then get tokens of their own. */
  isLarge = false;
  /** Removes some of the `subscriptions`, after the token for `needs` has exceeded the server's limit. */
  onTooLarge?: (needs: Need[], bytes: number) => void;
  readonly isRenewable: boolean;
  /** The serial of the newest token. A higher one was requested with knowledge of every present need. */
  serial = 0;
  readonly #source: ClientOptions["token"];
  readonly #timers: Timers;
  readonly #warn: (message: string) => void;
  /** Granted needs that have ended. Tokens still cover them, because one that loses a right costs a reconnection. */
  readonly #past = new Map<string, Need>();
  #current?: Promise<Token>;

  constructor(source: ClientOptions["token"], timers: Timers, warn: (message: string) => void) {
    this.isRenewable = typeof source === "function";
    this.#source = source;
    this.#timers = timers;
    this.#warn = warn;
  }

  /** Returns an independent token from the same source. */
  fork(): Tokens {
    return new Tokens(this.#source, this.#timers, this.#warn);
  }

  get(): Promise<Token> {
    return (this.#current ??= this.#request(++this.serial));
  }

  release(need: Need, wasGranted: boolean): void {
    this.subscriptions.delete(need);
    this.requests.delete(need);
    if (wasGranted) this.#past.set(JSON.stringify(need), need);
    // Forgetting them together causes one reconnection instead of one for each further name.
    if (this.#past.size > PAST_NEEDS_MAX) this.#past.clear();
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
    const isKeyPending = error.reason === "unknown_key" && Date.now() - token.receivedAtMs < NEW_KEY_WAIT_MS;
    if (error.reason === "token_not_yet_valid" || isKeyPending) error.retryable = true;
    else if (this.isRenewable && (isOutdated || isLogin)) {
      error.retryable = isOutdated;
      this.discard(token);
    }
    return error;
  }

  /** Gets a token, for fewer and fewer names until it is within the server's limit. */
  async #request(serial: number): Promise<Token> {
    for (;;) {
      const needs = [...this.subscriptions];
      const extras = [...this.requests, ...this.#past.values()];
      const value = await this.#call([...needs, ...extras]);
      const token = { value, serial, receivedAtMs: Date.now() };
      if (!this.isRenewable || !value) return token;
      this.isLarge ||= value.length > HEADER_BYTES_MAX;
      if (value.length <= TOKEN_BYTES_MAX) return token;

      this.requests.clear();
      this.#past.clear();
      if (needs.length && !extras.length) this.onTooLarge?.(needs, value.length);
      if (!this.subscriptions.size) {
        this.discard(token);
        return token;
      }
      if (serial !== this.serial) return this.get();
    }
  }

  async #call(needs: Need[]): Promise<string | undefined> {
    const source = this.#source;
    const names = (kind: keyof Need) => [...new Set(needs.flatMap((need) => need[kind] ?? []))];
    let cancel!: () => void;
    try {
      const value = await Promise.race([
        new Promise<never>(
          (_, reject) => (cancel = this.#timers.after(this.#timers.silenceMs, () => reject("timeout"))),
        ),
        (async () =>
          typeof source === "function" ? source({ topics: names("topic"), queues: names("queue") }) : source)(),
      ]);
      // The message omits the value, which may contain the token.
      if (typeof (value ?? "") !== "string") throw new TypeError(`expected a string or undefined, got ${typeof value}`);
      // HTTP would drop the final newline of a file or a response, but a WebSocket would keep it.
      return value?.trim() || undefined;
    } catch (cause) {
      this.#current = undefined;
      // The backend may be refusing a name that the user has lost.
      this.#past.clear();
      const message = `the token callback failed: ${cause}`;
      // Subscriptions keep retrying, so this error never reaches `onError`.
      this.#warn(message);
      throw new FramegateError("token_callback", message, { retryable: true, cause });
    } finally {
      cancel();
    }
  }
}
