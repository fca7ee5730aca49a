// The worker: takes one job at a time, publishes its progress, and acknowledges it when it is done.
import { setTimeout as sleep } from "node:timers/promises";

const STEP_MS = 500;
const RETRY_MS = 1000;

/** @typedef {import("./broker.mjs").Broker} Broker */

/** @type {(broker: Broker, stopping: AbortSignal) => Promise<void>} */
export async function runWorker(broker, stopping) {
  while (!stopping.aborted) {
    try {
      const jobs = await broker.call("/v1/queues/reports/events?max=1&wait=20");
      for (const job of jobs) {
        await build(broker, job.data);
        await broker.call("/v1/acks", { acks: [job.framegateackid] });
      }
    } catch (error) {
      // A job that is not acknowledged is delivered again when its lease ends.
      if (!stopping.aborted) console.error(`worker: ${error.message}`);
      await sleep(RETRY_MS);
    }
  }
}

/** @type {(broker: Broker, report: {id: string, user: string, title: string}) => Promise<void>} */
async function build(broker, report) {
  // Anyone who may publish can create a job, and a retry would not repair this one.
  if (!report?.id || !report.user) return console.error("worker: skipped a request without an id and a user");
  for (let percent = 20; percent <= 100; percent += 20) {
    await sleep(STEP_MS); // The real work goes here.
    await broker.publish(`users.${report.user}.reports`, "report.progress", { ...report, percent });
  }
}
