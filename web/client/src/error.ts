// The one error type of the client.

/** A refusal by the server, a network failure, a loss, or an exception from a callback. */
export class FramegateError extends Error {
  override name = "FramegateError";
  /** The server's error code, or `network`, `timeout`, `token_callback`, `token_too_large`, `handler`, `lost` or `closed`. */
  declare code: string;
  /** Whether another attempt may succeed. */
  declare retryable: boolean;
  /** The HTTP status of a refusal. */
  declare status?: number;
  /** Why a login was refused, such as `token_expired` or `token_revoked`. */
  declare reason?: string;
  /** The topic or queue of the subscription concerned. */
  declare target?: string;
  /** The delay in milliseconds that the server asked for. */
  declare retryAfter?: number;
  /** @internal The event for which the server has refused a batch. */
  declare index?: number;

  constructor(code: string, message: string, details?: Partial<FramegateError>) {
    super(message);
    Object.assign(this, { retryable: false }, details, { code });
  }
}

/** @internal The members of a problem document, a WebSocket error or a closing notice. */
export interface Problem {
  code?: string;
  detail?: string;
  status?: number;
  reason?: string;
  retryable?: boolean;
  index?: number;
}

/** @internal Converts what the server, or a proxy before it, sent. */
export function fromProblem({ code = "http", status, detail, reason, retryable, index }: Problem): FramegateError {
  retryable ??= !status || status >= 500 || status === 408 || status === 429;
  const details = { status, reason, retryable, ...(index !== undefined && { index }) };
  return new FramegateError(code, detail ?? (status ? `status ${status}` : code), details);
}

/** @internal */
export const networkError = (message: string, cause?: unknown): FramegateError =>
  new FramegateError("network", message, { retryable: true, cause });

/** @internal */
export const closedError = (what: string): FramegateError => new FramegateError("closed", `the ${what} is closed`);

/** @internal */
export const timeoutError = (timeoutMs: number): FramegateError =>
  new FramegateError("timeout", `no response within ${timeoutMs} ms`, { retryable: true });

/** @internal Runs a callback whose exception has nowhere else to go. */
export function guard(callback: () => void): void {
  try {
    callback();
  } catch (error) {
    console.error(error);
  }
}

/** @internal Treats a failure of `fetch` or of a response's body as one of the network. */
export const asError = (cause: unknown): FramegateError =>
  cause instanceof FramegateError ? cause : networkError(`the connection failed: ${cause}`, cause);

/** @internal Whether the server refused the credentials, or found their rights insufficient. */
export const isDenial = ({ status }: FramegateError): boolean => status === 401 || status === 403;

/** @internal Describes a mistake in an argument. */
export const invalid = (name: string, value: unknown, expected: string): TypeError =>
  new TypeError(`invalid ${name} "${value?.constructor === Object ? JSON.stringify(value) : value}": expected ${expected}`);
