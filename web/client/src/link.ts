// What an event stream and a WebSocket have in common: a token that is renewed while they stay open.
import { asError, type FramegateError, fromProblem, networkError, type Problem } from "./error.js";
import type { Http } from "./http.js";
import { Backoff } from "./timers.js";
import type { Token, Tokens } from "./tokens.js";

export abstract class Link {
  /** Why the connection has ended. */
  failure?: FramegateError;
  token: Token;
  /** Whether the server admitted the client without credentials, to public topics only. */
  isAnonymous?: boolean;
  protected readonly http: Http;
  readonly #tokens: Tokens;
  #adoption: Promise<unknown> = Promise.resolve();
  #cancelWatchdog?: () => void;

  constructor(http: Http, tokens: Tokens, token: Token) {
    this.http = http;
    this.#tokens = tokens;
    this.token = token;
  }

  /** Presents another token to the server. */
  protected abstract refresh(token: Token): Promise<unknown>;

  protected abstract disconnect(error: FramegateError): void;

  close(error = networkError("the connection is closed")): void {
    if (this.failure) return;
    this.failure = error;
    this.watch(false);
    this.disconnect(error);
  }

  /** Starts, restarts or stops the wait after which a silent connection is closed. */
  protected watch(isWaiting = true, waitMs = this.http.timers.silenceMs): void {
    this.#cancelWatchdog?.();
    if (!isWaiting || this.failure) return;
    this.#cancelWatchdog = this.http.timers.after(waitMs, () => this.close(networkError("the server is silent")));
  }

  /** Handles the server's last message. Whether it still accepts the client shows at the next login. */
  protected onClosing({ code, detail }: Problem): void {
    if (code === "token_expired" || code === "revoked") this.#tokens.discard(this.token);
    // Joining a deleted group would create it again.
    this.close(fromProblem({ code, detail, retryable: code !== "gone" }));
  }

  /** Switches to the client's current token. If the server refuses that, a new connection must take over. */
  adopt(): Promise<void> {
    const adoption = this.#adoption.then(async () => {
      if (this.failure) throw this.failure;
      const token = await this.#tokens.get();
      if (token === this.token) return;
      try {
        // Without a value, the callback has renewed a cookie.
        if (!token.value || token.value !== this.token.value) await this.refresh(token);
      } catch (cause) {
        const error = asError(cause);
        if (!error.retryable) this.close(fromProblem({ code: error.code, detail: error.message }));
        throw this.failure ?? error;
      }
      this.token = token;
    });
    this.#adoption = adoption.catch(() => {});
    return adoption;
  }

  /** Handles the expiry warning. The callback may fail, or return the old token, for as long as that is valid. */
  protected async onExpiring(): Promise<void> {
    const tokens = this.#tokens;
    const expiring = this.token;
    const backoff = new Backoff(this.http.timers);
    const isRenewed = () => (expiring.value ? this.token.value !== expiring.value : this.token !== expiring);
    while (tokens.isRenewable && !this.failure && !isRenewed()) {
      tokens.discard(this.token);
      await this.adopt().catch(() => {});
      if (!this.failure && !isRenewed()) await backoff.wait();
    }
  }
}
