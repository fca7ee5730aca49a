// `consume` as a job worker: attempts, errors, backoff and results.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { checker, until } from "./session.mjs";

/** Adds a job to the session's queue, and returns a function that reads it from the admin API. */
async function addJob(s, data, options) {
  const { id } = await s.server.jobs("POST", `queues/${s.id}/jobs`, { data, ...options });
  return () => s.server.admin("GET", `jobs/${id}`);
}

/** Waits until a job is in `state`, and returns it. */
async function reaching(state, read) {
  await until(async () => (await read()).state, state);
  return read();
}

const resultOf = async (s, { id }) => (await s.server.jobs("GET", `jobs/${id}/result`)).result ?? undefined;
const errorsOf = ({ failures }) => failures.map(({ error }) => error);
const takeErrorCodes = (s) => s.errors.splice(0).map(({ code }) => code);

/** Consumes the session's queue, and returns the client's warnings. */
function work(s, handler, options) {
  const warnings = [];
  s.client({ onWarning: (message) => warnings.push(message) }).consume({ queue: s.id }, handler, options);
  return warnings;
}

export async function checkJobs(context, transport) {
  const check = checker(context, transport);

  await check("each exception uses an attempt and is stored, and the last one fails the job", async (s) => {
    const read = await addJob(s, 1, { maxAttempts: 3, backoff: 1 });
    const thrown = [new Error("busy"), "a text", new TypeError("broken")];
    const handler = () => Promise.reject(thrown.shift());
    work(s, handler, { retryDelay: 86_400_000 });
    const job = await reaching("failed", read);
    assert.deepEqual([job.attempts, job.error, errorsOf(job)], [3, "broken", ["busy", "a text", "broken"]]);
    assert.deepEqual(takeErrorCodes(s), ["handler", "handler", "handler"]);
  });

  await check("a failed job waits for its backoff instead of retryDelay, and then stores its result", async (s) => {
    const read = await addJob(s, 21, { backoff: 600_000 });
    let runs = 0;
    work(s, ({ data }) => (++runs === 1 ? assert.fail("busy") : { doubled: data * 2 }), { retryDelay: 0 });
    const { id, attempts, run_ms, failures } = await reaching("delayed", read);
    assert.deepEqual([runs, attempts], [1, 1]);
    assert.ok(run_ms - failures[0].failed_ms >= 600_000, `${run_ms - failures[0].failed_ms} ms`);
    await s.server.admin("POST", `jobs/${id}/promote`);
    assert.deepEqual(await resultOf(s, await reaching("completed", read)), { doubled: 42 });
    assert.deepEqual(takeErrorCodes(s), ["handler"]);
  });

  await check("any JSON value is a result, up to the size limit", async (s) => {
    const results = [undefined, 0, false, "", [1, { a: "ä" }], "x".repeat(255 * 1024 - 2), Array(100_000).fill(0)];
    const reads = await Promise.all(results.map((_, n) => addJob(s, n)));
    const warnings = work(s, ({ data }) => results[data]);
    for (const [n, read] of reads.entries()) {
      assert.deepEqual(await resultOf(s, await reaching("completed", read)), results[n]);
    }
    assert.deepEqual(warnings, []);
  });

  await check("a job completes without a result that is too large or not JSON, with a warning", async (s) => {
    const cycle = {};
    cycle.self = cycle;
    const cases = [
      [cycle, /circular/],
      [() => {}, /a function is not JSON/],
      ["€".repeat(100_000), /it has 300002 bytes; the limit is 261120/],
    ];
    const reads = [];
    for (const n of cases.keys()) reads.push(await addJob(s, n));
    const warnings = work(s, ({ data }) => cases[data][0]);
    await until(() => warnings.length, cases.length);
    for (const [n, read] of reads.entries()) {
      const job = await read();
      assert.deepEqual([job.state, job.result], ["completed", null]);
      assert.ok(warnings[n].startsWith(`the result of "${job.id}" was not stored: `), warnings[n]);
      assert.match(warnings[n], cases[n][1]);
    }
  });

  await check("a long error is cut, also in the middle of a character", async (s) => {
    const read = await addJob(s, 1, { maxAttempts: 1 });
    work(s, () => assert.fail(`x${"😀".repeat(200_000)}`));
    assert.equal((await reaching("failed", read)).error, `x${"😀".repeat(2047)}\ufffd`);
    assert.deepEqual(takeErrorCodes(s), ["handler"]);
  });

  await check("nack takes an error and ack a result, and a nack without an error uses no attempt", async (s) => {
    const read = await addJob(s, 1, { maxAttempts: 3, backoff: 1 });
    const calls = [
      ["nack", { delay: 1 }],
      ["nack", { error: "first" }],
      ["nack", { error: new Error("second") }],
      ["ack", { result: "early" }],
    ];
    const warnings = work(s, async (_, delivery) => {
      const [method, options] = calls.shift();
      await delivery[method](options);
      return "late";
    });
    const job = await reaching("completed", read);
    assert.deepEqual([errorsOf(job), await resultOf(s, job), warnings], [["first", "second"], "early", []]);
  });

  await check("a published message in a job queue fails after three attempts", async (s) => {
    await addJob(s, "creates the job queue", { delay: 600_000 });
    await s.publish({ queue: s.id }, "published");
    work(s, () => assert.fail("busy"));
    const list = async (state) => (await s.server.admin("GET", `job-queues/${s.id}/jobs?state=${state}`)).jobs;
    await until(async () => (await list("failed")).map(({ attempts, error }) => [attempts, error]), [[3, "busy"]]);
    assert.deepEqual(takeErrorCodes(s), ["handler", "handler", "handler"]);
  });

  await check("an ordinary queue retries without a limit, and its handler may return anything", async (s) => {
    await s.publish(await s.queue(), 1);
    let attempt;
    const handler = ({ framegateattempt }) => ((attempt = framegateattempt) < 6 ? assert.fail("busy") : Symbol("not JSON"));
    const warnings = work(s, handler, { retryDelay: 1 });
    const unacked = async () => (await s.server.admin("GET", `queues/${s.id}`)).unacked;
    await until(async () => [attempt, await unacked()], [6, 0]);
    assert.deepEqual([takeErrorCodes(s).length, warnings], [5, []]);
  });

  // The proxy cannot rewrite the masked frames of a WebSocket.
  if (transport !== "sse") return;
  await check("a job is settled without a result or error that the server does not know", async (s) => {
    const read = await addJob(s, 1, { backoff: 600_000 });
    s.network.rewrite = (text) => text.replace(/"(result|error)":/, (member) => member.toUpperCase());
    let runs = 0;
    const warnings = work(s, () => (++runs === 1 ? assert.fail("busy") : "done"), { retryDelay: 1 });
    const refusals = () => warnings.map((warning) => /^the (\w+) .* (unknown member \S+)/.exec(warning).slice(1).join());
    await until(refusals, ["error,unknown member 'ERROR'", "result,unknown member 'RESULT'"]);
    const job = await read();
    assert.deepEqual([job.state, job.result, errorsOf(job), takeErrorCodes(s)], ["completed", null, [], ["handler"]]);
  });
}

/** Outlasts the server's lease of 30 s, so it runs beside the other checks. */
export const checkLongJob = (context, transport) =>
  checker(context, transport)("a job runs once for longer than its lease, and stores its result", async (s) => {
    const read = await addJob(s, 1);
    let runs = 0;
    work(s, () => sleep(32_000, ++runs), { concurrency: 2 });
    const job = await reaching("completed", read);
    assert.deepEqual([runs, await resultOf(s, job), job.stalls, job.failures], [1, 1, 0, []]);
  });
