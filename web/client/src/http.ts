// HTTP requests, with their credentials, timeouts and retries.
import { asError, type FramegateError, fromProblem, guard, invalid, isDenial, timeoutError } from "./error.js";
import { parse } from "./json.js";
import { Backoff, Timers } from "./timers.js";
import { type Need, type Token, Tokens } from "./tokens.js";
import type { ClientOptions } from "./types.js";

export const TIMEOUT_MS = 30_000;
/** The number of names whose own tokens are kept for later requests. */
const OWN_TOKENS_MAX = 32;
/** The number of warnings that are remembered, so that a reconnection does not repeat them. */
const WARNINGS_MAX = 100;

/** Query parameters. An array repeats its parameter, and `undefined` omits it. */
export type Query = Record<string, unknown>;

export interface Call {
  path: string;
  query?: Query;
  headers?: Record<string, string>;
  /** By default `POST` with a body, and `GET` without one. */
  method?: string;
  body?: string;
  /** How long the server may hold the request before it responds. */
  waitMs?: number;
  timeoutMs?: number;
  /** Allows another attempt only after a denial, which has no effect on the server. */
  once?: boolean;
  /** Fails at a limit instead of waiting, because a part of the request may be within it. */
  isDivisible?: boolean;
}

/** A server, and the state that all requests and connections of one login share. */
export class Http {
  readonly timers: Timers;
  readonly tokens: Tokens;
  readonly #ownTokens = new Map<string, Tokens>();
  readonly #warnings = new Set<string>();
  closedBy?: FramegateError;
  readonly #base: string;
  readonly #options: ClientOptions;

  constructor(options: ClientOptions) {
    const url = options.url ?? /^(http.*)\/v1\/client\.js/.exec(import.meta.url)?.[1];
    // React Native's `URL` is incomplete, so only a page uses it, to resolve a relative address.
    const absolute = url !== undefined && globalThis.location ? new URL(url, location.href) : url;
    const [, scheme, address] = /^(https?):\/\/(?:[^/]*@)?([^?#]+)/i.exec(`${absolute}`.trim()) ?? [];
    if (!scheme || !address) throw invalid("url", url, "http(s)");
    this.#base = `${scheme.toLowerCase()}://${address.replace(/\/$/, "")}/v1/`;
    this.#options = options;
    this.timers = new Timers(options);
    this.tokens = new Tokens(options.token, this.timers, (message) => {
      // Closing makes a running token callback time out.
      if (!this.closedBy) this.reportWarnings({ warnings: [message] });
    });
  }

  url(path: string, query?: Query): string {
    const parameters = Object.entries({ ...query, vhost: this.#options.vhost }).flatMap(([name, values]) =>
      [values ?? []].flat().map((value) => `${name}=${encodeURIComponent((value as unknown as Date).toJSON?.() ?? value)}`),
    );
    return this.#base + path + (parameters.length ? `?${parameters.join("&")}` : "");
  }

  /** Fails the running requests, and all later ones. */
  close(error: FramegateError): void {
    this.closedBy = error;
    this.timers.expire();
  }

  discardTokens(): void {
    this.tokens.discard();
    this.#ownTokens.clear();
  }

  /** Passes on the warnings that are new, usually from a message of the server. */
  reportWarnings({ warnings }: { warnings?: unknown }): void {
    // The reply to `request` is an event, which may have an attribute of this name.
    if (!Array.isArray(warnings)) return;
    const report = this.#options.onWarning ?? console.warn;
    for (const warning of warnings) {
      if (this.#warnings.has(warning)) continue;
      if (this.#warnings.size >= WARNINGS_MAX) this.#warnings.clear();
      this.#warnings.add(warning);
      guard(() => report(warning));
    }
  }

  /** Returns whether a request for an event stream reaches the server, which refuses it for lack of a topic or login. */
  async isReachable(token: Token): Promise<boolean> {
    const controller = new AbortController();
    const cancel = this.timers.after(this.timers.openMs, () => controller.abort());
    const { status } = await this.fetch({ path: "sse" }, token, controller.signal).catch(asError);
    cancel();
    return status === 400 || status === 401;
  }

  /** Makes one request, and throws unless it succeeds. */
  async fetch({ path, query, headers, method, body }: Call, token: Token, signal: AbortSignal): Promise<Response> {
    const { cookies } = this.#options;
    const response = await fetch(this.url(path, query), {
      method: method ?? (body === undefined ? "GET" : "POST"),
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
    const { timers } = this;
    const { timeoutMs = TIMEOUT_MS, waitMs = 0, once } = call;
    let tokens = this.#tokensFor(need);
    let since = tokens.serial;
    const backoff = new Backoff(timers);
    const deadline = Date.now() + timeoutMs;
    let wasGranted = false;
    const getToken = async (): Promise<Token> => {
      tokens.requests.add(need);
      const token = await tokens.get();
      if (tokens !== this.tokens || !tokens.isLarge) return token;
      tokens.release(need, false);
      tokens = this.#tokensFor(need);
      since = tokens.serial;
      return getToken();
    };
    try {
      for (let attempt = 0; ; attempt++) {
        const controller = new AbortController();
        // A connection may have died silently, so the first attempt leaves time for a second.
        const firstMs = Math.min(waitMs + Math.min(timeoutMs / 3, timers.silenceMs), timeoutMs);
        const limitMs = once || attempt ? deadline - Date.now() : firstMs;
        const expired = timeoutError(timeoutMs);
        let token: Token | undefined, cancel!: () => void, error: FramegateError;
        const timeout = new Promise<never>((_, reject) => (cancel = timers.after(limitMs, () => reject(expired))));
        const send = async (): Promise<[T, Headers]> => {
          if (this.closedBy) throw this.closedBy;
          const response = await this.fetch(call, (token = await getToken()), controller.signal);
          wasGranted = true;
          const reply = parse<T & object>(response.status === 204 ? "{}" : await response.text());
          this.reportWarnings(reply);
          return [reply, response.headers];
        };
        try {
          return await Promise.race([timeout, send()]);
        } catch (cause) {
          controller.abort();
          error = this.closedBy ?? asError(cause);
        } finally {
          cancel();
        }
        if (token) tokens.review(error, token, since);
        // The code `unauthorized` ends a call that has begun, whose repetition would be deduplicated.
        if (!error.retryable || (once && token && (!isDenial(error) || error.code === "unauthorized"))) throw error;
        if (call.isDivisible && error.status === 429) throw error;
        await backoff.wait(error, deadline - Date.now());
        if (Date.now() >= deadline) throw error;
      }
    } finally {
      tokens.release(need, wasGranted);
    }
  }

  /** Returns the shared token, or one for this name alone if the shared one is too large for a header. */
  #tokensFor(need: Need): Tokens {
    if (!this.tokens.isLarge) return this.tokens;
    const key = JSON.stringify(need);
    const tokens = this.#ownTokens.get(key) ?? this.tokens.fork();
    if (this.#ownTokens.size >= OWN_TOKENS_MAX) this.#ownTokens.clear();
    this.#ownTokens.set(key, tokens);
    return tokens;
  }
}
