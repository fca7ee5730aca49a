// HTTP requests to the server that served the page.
import { parse, stringify } from "../lib/json";
import { type Params, queryString } from "../lib/router";
import { Store } from "../lib/store";
import { authorization, endSession, session, startSession, vhost } from "./session";
import type { Identity } from "./types";

/** A read that takes longer counts as a lost connection. Changes wait for the server's own time limit. */
const READ_TIMEOUT_MS = 30_000;

/** The server answered with an error. */
export class ApiError extends Error {
  readonly status: number;

  constructor(status: number, detail: string) {
    super(detail);
    this.status = status;
  }
}

/** The server did not answer. */
export class UnreachableError extends Error {
  constructor() {
    super("The server cannot be reached.");
  }
}

export const isConnected = new Store(true);

/** The `warnings` of the last reply that had any, until the user dismisses them. */
export const warnings = new Store<string[]>([]);

let isReplacingLogin = false;

/** Builds a path, and percent-encodes the names in it. */
export function path(parts: TemplateStringsArray, ...names: (string | number)[]): string {
  // Browsers resolve dot segments even when they are encoded, which would address another object.
  const dots = names.find((name) => name === "." || name === "..");
  if (dots) throw new Error(`A browser cannot address the name “${dots}”. Use the command line.`);
  return String.raw(parts, ...names.map(encodeURIComponent));
}

/** Resolves a path against the page, which a reverse proxy may serve under a prefix. */
export const urlOf = (relative: string): string => new URL(relative, location.href).href;

export interface RequestOptions {
  /** The selected vhost is added, unless `vhost` is given or `null`. */
  params?: Params;
  /** A `Blob` is sent as it is, and anything else as JSON. */
  body?: unknown;
  headers?: Record<string, string>;
  signal?: AbortSignal;
  /** Whether the caller shows the reply's `warnings` itself. */
  showsWarnings?: boolean;
}

async function errorOf(response: Response): Promise<Error> {
  const problem = (await response.json().catch(() => null)) as { detail?: string } | null;
  if (problem?.detail) return new ApiError(response.status, problem.detail);
  // A gateway error without a problem document comes from a proxy.
  if ([502, 503, 504].includes(response.status)) return new UnreachableError();
  return new ApiError(response.status, `The server answered with status ${response.status}.`);
}

/** Sends a request, and returns a successful response before its body is read. */
export async function send(method: string, target: string, options: RequestOptions): Promise<Response> {
  const { params, body, signal } = options;
  const credentials = authorization();
  const headers = new Headers({
    // Keeps the server from offering Basic authentication, which would open the browser's own prompt.
    "x-requested-with": "XMLHttpRequest",
    ...(credentials && { authorization: credentials }),
    ...(body !== undefined && { "content-type": "application/json" }),
    ...options.headers,
  });
  const url = urlOf(target + queryString({ vhost: vhost(), ...params }));
  const payload = body === undefined || body instanceof Blob ? body : stringify(body);
  const response = await fetch(url, { method, headers, body: payload, signal }).catch(() => null);
  const error = response ? (response.ok ? null : await errorOf(response)) : new UnreachableError();
  if (signal?.reason?.name !== "AbortError") isConnected.set(!(error instanceof UnreachableError));
  const isCurrentLogin = session.value.state === "in" && credentials === authorization() && !isReplacingLogin;
  if (response?.status === 401 && isCurrentLogin) {
    endSession("The server requires a new login.");
  }
  if (error || !response) throw error;
  return response;
}

/** Sends a request, and returns its JSON response. */
export async function request<T>(method: string, target: string, options: RequestOptions = {}): Promise<T> {
  const signals = options.signal ? [options.signal] : [];
  if (method === "GET") signals.push(AbortSignal.timeout(READ_TIMEOUT_MS));
  const response = await send(method, target, { ...options, signal: AbortSignal.any(signals) });
  const text = await response.text().catch(() => Promise.reject(new UnreachableError()));
  const reply: T & { warnings?: string[] } = parse(text || "null");
  // Reads are polled, so their warnings could not be dismissed.
  if (method !== "GET" && !options.showsWarnings && reply?.warnings?.length) warnings.set(reply.warnings);
  return reply;
}

export function admin<T>(method: string, target: string, options?: RequestOptions): Promise<T> {
  return request(method, `admin/v1/${target}`, options);
}

function whoami(options: RequestOptions): Promise<Identity> {
  return admin("GET", "whoami", { params: { vhost: null }, ...options });
}

/** Starts a session with an `Authorization` header, or without credentials. */
export async function logIn(header: string | null): Promise<void> {
  startSession(await whoami({ headers: header ? { authorization: header } : {} }), header);
}

/** Reads the user's roles and vhosts again. */
export async function reloadIdentity(signal: AbortSignal): Promise<void> {
  const before = session.value;
  const identity = await whoami({ signal });
  // The user may have logged out in the meantime.
  if (session.value === before && before.state === "in") session.set({ state: "in", identity });
}

/** Makes a change that invalidates the current credentials, and continues the session with `header`. */
export async function replaceLogin(header: string, change: () => Promise<unknown>): Promise<void> {
  isReplacingLogin = true;
  try {
    await change();
    await logIn(header);
  } finally {
    isReplacingLogin = false;
  }
}
