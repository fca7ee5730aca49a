// Checks and waits with deadlines that an overloaded machine still meets.
import { setTimeout as sleep } from "node:timers/promises";
import { check as checkWithin } from "./checks.mjs";

export const WAIT_MS = 90_000;
const CHECK_SECONDS = 600;

/** @type {(name: string, run: () => Promise<unknown>) => Promise<void>} */
export const check = (name, run) => checkWithin(name, run, CHECK_SECONDS);

/**
 * Repeats `attempt` until it no longer throws, and returns its result.
 * @template T
 * @param {() => T | Promise<T>} attempt
 * @returns {Promise<T>}
 */
export async function eventually(attempt) {
  const deadline = Date.now() + WAIT_MS;
  for (;;) {
    try {
      return await attempt();
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
    await sleep(50);
  }
}
