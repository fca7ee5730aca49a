// HTTP requests, with their credentials, timeouts and retries.
import { asError, closedError, FramegateError, fromProblem, invalid, isDenial } from "./error.js";
import { Backoff, Timers } from "./timers.js";
import { type Need, type Token, Tokens } from "./tokens.js";
import type { ClientOptions } from "./types.js";

export const TIMEOUT_MS = 30_000;

/** Query parameters. An array repeats its parameter, and `undefined` omits it. */
export type Query = Record<string, unknown>;

export interface Call {
  path: string;
  query?: Query;
  headers?: Record<string, string>;
  /** Makes the request a `POST`. */
  body?: string;
  timeoutMs?: number;
  /** Allows another attempt only after a denial, which has no effect on the server. */
  once?: boolean;
}

/** A server, and the state that all requests and connections to it share. */
export class Http {
  readonly timers: Timers;
  readonly tokens: Tokens;
  isClosed?: boolean;
  readonly #base: string;
  readonly #options: ClientOptions;

  constructor(options: ClientOptions) {
    const url = options.url ?? /^(http.*)\/v1\/client\.js/.exec(import.meta.url)?.[1];
    const { origin, pathname } = new URL(url ?? "file:", globalThis.location?.href);
    if (!origin.startsWith("http")) throw invalid("url", url, "http(s)");
    this.#base = `${origin}${pathname.replace(/\/$/, "")}/v1/`;
    this.#options = options;
    this.timers = new Timers(options);
    this.tokens = new Tokens(options.token, this.timers);
  }

  url(path: string, query?: Query): string {
    const url = new URL(this.#base + path);
    for (const [name, values] of Object.entries({ ...query, vhost: this.#options.vhost })) {
      for (const value of [values ?? []].flat())
        url.searchParams.append(name, (value as unknown as Date).toJSON?.() ?? value);
    }
    return url.href;
  }

  /** Makes one request, and throws unless it succeeds. */
  async fetch({ path, query, headers, body }: Call, token: Token, signal: AbortSignal): Promise<Response> {
    const { cookies } = this.#options;
    const response = await fetch(this.url(path, query), {
      method: body === undefined ? "GET" : "POST",
      headers: {
        ...headers,
        ...(token.value && { authorization: `Bearer ${token.value}` }),
        // Keeps the browser from answering a 401 with its login dialog.
        ...(cookies && { "x-requested-with": "fetch" }),
      },
      body,
      credentials: cookies ? "include" : "omit",
      cache: "no-store",
      signal,
    });
    if (!response.ok) {
      const error = fromProblem({ ...(await response.json().catch(() => ({}))), status: response.status });
      error.retryAfter = Math.min(Number(response.headers.get("retry-after")) || 0, 300) * 1000;
      throw error;
    }
    token.wasAccepted = true;
    return response;
  }

  /** Repeats a request until it succeeds, is refused for good or runs out of time. Returns its JSON and headers. */
  async call<T>(need: Need, call: Call): Promise<[T, Headers]> {
    const { timers, tokens } = this;
    const { timeoutMs = TIMEOUT_MS, once } = call;
    const since = tokens.serial;
    const backoff = new Backoff(timers);
    const deadline = Date.now() + timeoutMs;
    let wasGranted = false;
    tokens.needs.add(need);
    try {
      for (let attempt = 0; ; attempt++) {
        const controller = new AbortController();
        // A connection may have died silently, so the first attempt leaves time for a second.
        const limitMs = once || attempt ? deadline - Date.now() : Math.min(timeoutMs / 3, timers.silenceMs);
        const expired = new FramegateError("timeout", `no response within ${timeoutMs} ms`, { retryable: true });
        let token: Token | undefined, cancel!: () => void, error: FramegateError;
        const timeout = new Promise<never>((_, reject) => (cancel = timers.after(limitMs, () => reject(expired))));
        const send = async (): Promise<[T, Headers]> => {
          if (this.isClosed) throw closedError("client");
          const response = await this.fetch(call, (token = await tokens.get()), controller.signal);
          wasGranted = true;
          return [await response.json(), response.headers];
        };
        try {
          return await Promise.race([timeout, send()]);
        } catch (cause) {
          controller.abort();
          error = this.isClosed ? closedError("client") : asError(cause);
        } finally {
          cancel();
        }
        if (token) tokens.review(error, token, since);
        // The code `unauthorized` ends a call that has begun, whose repetition would be deduplicated.
        if (!error.retryable || (once && token && (!isDenial(error) || error.code === "unauthorized"))) throw error;
        await backoff.wait(error, deadline - Date.now());
        if (Date.now() >= deadline) throw error;
      }
    } finally {
      tokens.release(need, wasGranted);
    }
  }
}
