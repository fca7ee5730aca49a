// The events that one connection has leased to a consumer. Their acknowledgements are sent in batches.
import { asError, fromProblem } from "./error.js";

/** The number of acknowledgements that wait for the previous batch at most, so that the server can refill the credit. */
const ACKS_WAITING_MAX = 128;

export type Operation = "ack" | "nack" | "extend" | "release";
/** Sends an operation. Over HTTP, it succeeds for the ids that the server knows, and returns the others. */
type Send = (op: Operation, ids: string[], details?: object) => Promise<{ unknown?: string[] } | void>;

interface Ack {
  id: string;
  resolve(): void;
  reject(error: unknown): void;
}

export class Leases {
  readonly send: Send;
  /** Sets the number of events beyond the credit. It resolves after the events of the previous number have arrived. */
  readonly prefetch?: (count: number) => Promise<void>;
  #acks: Ack[] = [];
  #sending = 0;

  constructor(send: Send, prefetch?: Leases["prefetch"]) {
    this.send = send;
    this.prefetch = prefetch;
  }

  settle(op: Operation, id: string, details?: object): Promise<unknown> {
    if (op !== "ack" || details) return this.send(op, [id], details);
    return new Promise<void>((resolve, reject) => {
      if (this.#acks.push({ id, resolve, reject }) >= ACKS_WAITING_MAX || !this.#sending) this.flush();
    });
  }

  flush(): void {
    if (this.#acks.length) void this.#acknowledge(this.#acks.splice(0));
  }

  async #acknowledge(acks: Ack[]): Promise<void> {
    this.#sending++;
    try {
      const { unknown } = (await this.send("ack", acks.map(({ id }) => id))) ?? {};
      for (const { id, resolve, reject } of acks) {
        if (!unknown?.includes(id)) resolve();
        else reject(fromProblem({ code: "unknown_delivery", detail: "its lease has ended", status: 404 }));
      }
    } catch (cause) {
      // A WebSocket refuses all ids if one is unknown.
      const isDivisible = acks.length > 1 && asError(cause).code === "unknown_delivery";
      for (const ack of acks) {
        if (isDivisible) void this.#acknowledge([ack]);
        else ack.reject(cause);
      }
    }
    if (!--this.#sending) this.flush();
  }
}
