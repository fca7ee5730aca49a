// Runs the handlers of an ordered group one at a time for each key.
//
// The server leases one event of a key at a time. But a handler can outlive its lease, for example when the connection
// breaks, and the server then sends the same event or the next one while that handler still runs.
import type { Settle } from "./settlement.js";

/** The shortest lease that the server grants. */
const LEASE_MIN_MS = 1000;

export class KeyLocks {
  /** The end of the latest handler of each key. */
  readonly #ends = new Map<unknown, Promise<void>>();

  /**
   * Waits for the earlier handlers of a key, and returns a function that admits the next. Returns nothing if the event's
   * lease has ended since `receivedAt`, because another member may have handled later events of the key by now.
   */
  async acquire(key: unknown, receivedAt: number, settle: Settle): Promise<(() => void) | undefined> {
    const earlier = this.#ends.get(key);
    let release!: () => void;
    const end = new Promise<void>((resolve) => {
      release = () => {
        if (this.#ends.get(key) === end) this.#ends.delete(key);
        resolve();
      };
    });
    this.#ends.set(key, end);
    try {
      await earlier;
      if (earlier || Date.now() - receivedAt >= LEASE_MIN_MS) await settle("extend");
      return release;
    } catch {
      release();
    }
  }
}
