// HTTP requests to the server that served the page.
import { parse, stringify } from "../lib/json";
import { type Params, queryString } from "../lib/router";
import { Store } from "../lib/store";
import { receiveTags, tagOf, type Tags } from "./seen";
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

const ADMIN_API = "admin/v1/";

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
  /** Makes the admin API refuse the request if its object exists. */
  creates?: boolean;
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
  const reply: T & { warnings?: string[]; etags?: Tags } = parse(text || "null");
  if (options.signal && target.startsWith(ADMIN_API)) {
    const tag = response.headers.get("etag");
    receiveTags(options.signal, tag ? { [target.slice(ADMIN_API.length)]: tag } : (reply?.etags ?? {}));
  }
  // Reads are polled, so their warnings could not be dismissed.
  if (method !== "GET" && !options.showsWarnings && reply?.warnings?.length) warnings.set(reply.warnings);
  return reply;
}

/** Calls the admin API. A change fails unless its object is still as the page, or the open dialog, shows it. */
export async function admin<T>(method: string, target: string, options: RequestOptions = {}): Promise<T> {
  if (method === "GET") return request(method, ADMIN_API + target, options);
  const tag = options.creates ? undefined : tagOf(target, options.params);
  const headers = {
    ...(options.creates && { "if-none-match": "*" }),
    ...(tag && { "if-match": tag }),
    ...options.headers,
  };
  try {
    return await request(method, ADMIN_API + target, { ...options, headers });
  } catch (error) {
    if (!(error instanceof ApiError) || error.status !== 412 || options.creates) throw error;
    throw new ApiError(412, `Nothing was done: ${error.message}. Check the page, and start again.`);
  }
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

/** Makes a change that invalidates the current credentials, and continues the session with those that it returns. */
export async function replaceLogin(change: () => Promise<string>): Promise<void> {
  isReplacingLogin = true;
  try {
    await logIn(await change());
  } finally {
    isReplacingLogin = false;
  }
}
