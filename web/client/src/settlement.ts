// Acknowledges or returns a delivery, together with a job's result or error.
import { asError } from "./error.js";
import { parse, stringify } from "./json.js";

/** The server's limit of 256 KiB, less some room for the rest of an HTTP request's body. */
const RESULT_BYTES_MAX = 255 * 1024;
const ERROR_CHARS_MAX = 4096;

export type Settle = (op: "ack" | "nack" | "extend", details?: object) => Promise<unknown>;

export interface Outcome {
  delay?: number;
  requeue?: boolean;
  result?: unknown;
  error?: unknown;
}

/** Returns the message of a thrown value. */
export const messageOf = (cause: unknown): string =>
  `${(cause as Error | undefined)?.message ?? (typeof cause === "string" ? cause : typeof cause)}`;

/** Settles a delivery. If its result or error cannot be stored, settles it without that, and calls `onOmitted`. */
export async function sendOutcome(
  settle: Settle,
  op: "ack" | "nack",
  outcome: Outcome,
  onOmitted: (member: string, reason: string) => void,
): Promise<void> {
  // The server takes whole milliseconds.
  const plain = op === "nack" ? { requeue: outcome.requeue, delay: outcome.delay && Math.ceil(outcome.delay) } : undefined;
  const member = op === "ack" ? "result" : "error";
  const value = outcome[member];
  if (value === undefined) return void (await settle(op, plain));
  let report: unknown;
  try {
    report = op === "ack" ? toResult(value) : toErrorText(value);
    await settle(op, { ...plain, [member]: report });
  } catch (cause) {
    // Omitting the report does not help against a network failure or an expired lease.
    const { status = 404 } = asError(cause);
    if (report !== undefined && status === 404) throw cause;
    await settle(op, plain);
    onOmitted(member, messageOf(cause));
  }
}

/** Checks a result before it is sent, because a WebSocket cannot repeat an acknowledgement that the broker refused. */
function toResult(value: unknown): unknown {
  const json = stringify(value) as string | undefined;
  if (!json) throw new Error(`a ${typeof value} is not JSON`);
  const { size } = new Blob([json]);
  if (size > RESULT_BYTES_MAX) throw new Error(`it has ${size} bytes; the limit is ${RESULT_BYTES_MAX}`);
  return parse(json);
}

/** The cut may split a surrogate pair, and the server refuses half of one. */
const toErrorText = (error: unknown): string =>
  messageOf(error)
    .slice(0, ERROR_CHARS_MAX)
    .replace(/[\ud800-\udfff]/gu, "\ufffd");
