// `client.jobs` and `client.schedules`.
import assert from "node:assert/strict";
import { checker, gate } from "./session.mjs";

const HOUR_MS = 3_600_000;

export async function checkJobCalls(context) {
  const check = checker(context, "sse");

  await check("a job is added and awaited, with exact integers", async (s) => {
    const client = s.client();
    const { id } = await client.jobs.add(s.id, { n: 2n ** 63n }, { name: "next", attempts: 2 });
    const { state, name, data, attempts } = await client.jobs.get(id);
    assert.deepEqual([state, name, data, attempts], ["waiting", "next", { n: 2n ** 63n }, 2]);
    await assert.rejects(client.jobs.wait(id, { timeout: 1 }), { code: "timeout", message: /still waiting/ });
    const result = client.jobs.wait(id);
    client.consume({ queue: s.id }, (job) => job.data.n + 1n);
    assert.equal(await result, 2n ** 63n + 1n);
  });

  await check("a wait rejects with the error of a job that has failed", async (s) => {
    const client = s.client({ onError: () => {} });
    const { id } = await client.jobs.add(s.id, 1, { attempts: 1 });
    client.consume({ queue: s.id }, () => assert.fail("no paper"));
    await assert.rejects(client.jobs.wait(id), { code: "job_failed", message: "no paper" });
  });

  await check("jobs whose response is lost are added once", async (s) => {
    const original = globalThis.fetch;
    let attempts = 0;
    globalThis.fetch = async (url, options) => {
      const response = await original(url, options);
      if (`${url}`.endsWith(`/queues/${s.id}/jobs`) && ++attempts === 1) throw new TypeError("lost");
      return response;
    };
    const adding = s.client().jobs.addMany(s.id, [{ data: 1 }, { data: 2 }]);
    const { ids, duplicate } = await adding.finally(() => (globalThis.fetch = original));
    const { jobs } = await s.server.admin("GET", `job-queues/${s.id}/jobs`);
    assert.deepEqual([attempts, duplicate, jobs.map(({ id }) => id).sort()], [2, true, ids.sort()]);
  });

  await check("a job is rescheduled or cancelled until it runs", async (s) => {
    const client = s.client();
    const [moved, cancelled] = [`${s.id}/a b`, `${s.id}?`];
    const runAt = new Date(Date.now() + HOUR_MS);
    await client.jobs.addMany(s.id, [cancelled, moved].map((id) => ({ id, runAt })));
    assert.deepEqual(new Date((await client.jobs.get(moved)).runAt), runAt);
    await client.jobs.cancel(cancelled);
    await assert.rejects(client.jobs.get(cancelled), { code: "not_found" });
    const started = gate();
    client.consume({ queue: s.id }, ({ jobid }) => started.open(jobid));
    await client.jobs.reschedule(moved, { delay: 0 });
    assert.equal(await started, moved);
    await assert.rejects(client.jobs.cancel(moved), { code: "wrong_state" });
  });

  await check("a mistake in a job is refused", async (s) => {
    const { jobs } = s.client();
    await assert.rejects(jobs.add(s.id, new Map()), TypeError);
    await assert.rejects(jobs.cancel(undefined), TypeError);
    await assert.rejects(jobs.add(s.id, 1, { dealy: 5 }), { message: /did you mean 'delay'/ });
    await assert.rejects(jobs.add(s.id, 1, { runAt: new Date("soon") }), { message: /runAt is invalid/ });
  });

  await check("a schedule is set, listed and deleted", async (s) => {
    const { schedules } = s.client();
    const schedule = await schedules.set(s.id, { queue: s.id, every: HOUR_MS, job: { data: 1 } });
    assert.deepEqual([schedule.every, await schedules.list(s.id)], [HOUR_MS, [schedule]]);
    await schedules.delete(s.id);
    assert.deepEqual(await schedules.list(s.id), []);
  });
}
