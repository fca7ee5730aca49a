// Publishes that share a request, and consumers that prefetch.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import WebSocket from "ws";
import { LOGINS, Server, sign } from "./server.mjs";
import { checker, gate, until } from "./session.mjs";

const range = (count, start = 0) => Array.from({ length: count }, (_, n) => start + n);
const publishAll = (client, target, values) => Promise.all(values.map((value) => client.publish(target, value)));
const outcomes = (calls) => Promise.all(calls.map((call) => call.then(({ offset }) => offset, ({ code }) => code)));
const requestsOf = (s) => s.network.sent.match(/POST \S*\/events/g).length;
const storedIn = async (s, client = s.admin) => (await client.history(s.id, { limit: 1000 })).events;
const dataOf = (events) => events.map(({ data }) => data);

export async function checkPublishBatches(context) {
  const check = checker(context, "sse");

  await check("calls share requests within the limits, and each keeps its place, options and result", async (s) => {
    const client = s.client();
    const options = (n) => ({ id: `e${n}`, type: `t${n % 3}`, attributes: { subject: `${n}` } });
    const results = await Promise.all([0, 1, 2, 1].map((n) => client.publish(s.id, n, options(n))));
    assert.equal(requestsOf(s), 1);
    const stored = await storedIn(s);
    assert.deepEqual(
      stored.map(({ data, type, subject }) => [data, type, subject]),
      range(3).map((n) => [n, `t${n}`, `${n}`]),
    );
    const expected = stored.map(({ id, source, framegatecursor: cursor }, offset) => ({ id, source, offset, cursor }));
    assert.deepEqual(results.slice(0, 3), expected.map((result) => ({ ...result, duplicate: false })));
    assert.deepEqual([results[3].offset, results[3].duplicate], [1, true]);

    const values = [...range(2500), ...range(3).map(() => "€".repeat(300_000))];
    const calls = values.map((value) => client.publish(s.id, value, { timeout: 300_000 }));
    assert.deepEqual(await outcomes(calls), range(2503, 3));
    assert.ok(requestsOf(s) < 100, `${requestsOf(s)} requests`);
  });

  await check("a refused event fails alone, with the error that it would get alone", async (s) => {
    const client = s.client();
    await s.server.admin("PUT", `schemas/${s.id}`, { pattern: s.id, schema: { type: "integer" } });
    const calls = [
      client.publish(s.id, 0, { id: "taken" }),
      client.publish(s.id, "text"),
      client.publish(s.id, 1),
      client.publish(s.id, 9, { id: "taken" }),
      client.publish(s.id, 9, { type: "" }),
      ...[2, 3].map((n) => client.publish(s.id, n)),
    ];
    assert.deepEqual(await outcomes(calls), [0, "schema_violation", 1, "conflict", "invalid_event", 2, 3]);
    assert.deepEqual(dataOf(await storedIn(s)), range(4));
    assert.equal((await calls[4].catch(String)), await client.publish(s.id, 9, { type: "" }).catch(String));
    const stranger = s.client({ token: sign("ann", []) });
    assert.deepEqual(await outcomes(range(3).map((n) => stranger.publish(s.id, n))), Array(3).fill("forbidden"));
  });

  await check("a queue with less room than a batch gets every event, in order", async (s) => {
    const definition = { "max-length": 20, overflow: "reject-publish" };
    await s.server.admin("PUT", `policies/${s.id}`, { pattern: `^${s.id}$`, definition });
    const queue = await s.queue();
    const seen = [];
    const published = Promise.all(range(30).map((n) => s.admin.publish(queue, n, { timeout: 300_000 })));
    await until(async () => (await s.server.admin("GET", `queues/${s.id}`)).ready, 20);
    s.client().consume(queue, ({ data }) => seen.push(data));
    await published;
    await until(() => seen, range(30));
  });

  await check("a call with a short timeout fails alone, and is not sent late", async (s) => {
    const client = s.client();
    s.network.isRefusing = true;
    const calls = [300_000, 50, 300_000].map((timeout, n) => client.publish(s.id, n, { timeout }));
    await assert.rejects(calls[1], { code: "timeout" });
    s.network.isRefusing = false;
    assert.deepEqual(await outcomes(calls), [0, "timeout", 1]);
  });

  await check("batches shrink to a server's lower limits", async (s) => {
    const limits = "\n[protocols.cloudevents]\nbatch_events_max = 7\nbatch_bytes_max = 65536\nevent_bytes_max = 65536";
    const server = await new Server(`${context.home}/small-batches`, LOGINS + limits).start();
    const client = s.client({ url: server.url });
    const values = [...range(6).map((n) => `${n}`.repeat(30_000)), ...range(100)];
    await publishAll(client, s.id, values);
    assert.deepEqual(dataOf(await storedIn(s, client)), values);
    await server.kill();
  });
}

const BACKLOG = 3000;

/** Returns a client, and a function that reads the number of events that it has asked for beyond its credit. */
function watchedClient(s) {
  let count = 0;
  class Watched extends WebSocket {
    send(text) {
      const operation = JSON.parse(text);
      if (operation.op === "prefetch") count = operation.count;
      super.send(text);
    }
  }
  return [s.client({ WebSocket: Watched }), () => count];
}

/** Starts a worker that records its events, and calls `onAhead` in the first handler that has prefetched ones behind it. */
function startWorker(s, source, seen, onAhead, options) {
  const [client, prefetched] = watchedClient(s);
  const reached = gate();
  let ahead = 0;
  const consumer = client.consume(source, ({ data, framegateattempt }) => {
    seen.push([data, framegateattempt]);
    if (prefetched() < 100 || ++ahead !== 1) return;
    reached.open();
    return onAhead(consumer, client);
  }, options);
  return Object.assign(reached, { client });
}

const firstAttempts = range(BACKLOG).map((n) => [n, 1]);
const sorted = (seen) => seen.toSorted(([a], [b]) => a - b);

export async function checkPrefetching(context) {
  const check = checker(context, "websocket");
  const record = (seen) => (event) => seen.push([event.data, event.framegateattempt]);
  const fill = async (s, kind) => {
    const source = kind === "queue" ? await s.queue() : { topic: s.id, group: "g", from: "earliest" };
    await publishAll(s.admin, kind === "queue" ? source : s.id, range(BACKLOG));
    const path = kind === "queue" ? `queues/${s.id}` : `topics/${s.id}/groups/g`;
    return [source, async () => (await s.server.admin("GET", path)).unacked];
  };

  for (const kind of ["queue", "group"]) {
    await check(`a handler that turns slow leaves the rest of its ${kind} to another worker`, async (s) => {
      const [source, unacked] = await fill(s, kind);
      const seen = [];
      const release = gate();
      await startWorker(s, source, seen, () => release);
      s.client().consume(source, record(seen));
      await until(() => sorted(seen), firstAttempts);
      await until(unacked, 1);
      release.open();
      await until(unacked, 0);
    });

    await check(`a ${kind} keeps its order through pauses of its only handler`, async (s) => {
      const [source, unacked] = await fill(s, kind);
      const seen = [];
      s.client().consume(source, (event) => {
        record(seen)(event);
        if (event.data === 1000) return sleep(300);
        if (event.data === 2000) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 300);
      });
      await until(() => seen, firstAttempts);
      await until(unacked, 0);
    });

    await check(`close settles what was handled, and returns the rest to the ${kind} without an attempt`, async (s) => {
      const [source] = await fill(s, kind);
      const seen = [];
      const worker = startWorker(s, source, seen, (consumer) => consumer.close());
      await worker;
      await until(() => worker.client.state, "idle");
      assert.ok(seen.length < BACKLOG);
      s.client().consume(source, record(seen));
      await until(() => seen, firstAttempts);
    });
  }

  await check("prefetched events of a lost connection are handled once, by the worker that gets them next", async (s) => {
    const [source, unacked] = await fill(s, "queue");
    const seen = [];
    const release = gate();
    const worker = startWorker(s, source, seen, () => release);
    await worker;
    const last = seen.at(-1)[0];
    await s.offline(worker.client, async () => {
      // Until the server has noticed the loss, another worker would get the events behind the prefetched ones.
      await until(unacked, 0);
      s.client({ url: s.server.url }).consume(source, record(seen));
      await until(() => seen.at(-1)[0], BACKLOG - 1);
      release.open();
    });
    await until(async () => [worker.client.state, await unacked()], ["connected", 0]);
    assert.deepEqual(seen.map(([n]) => n).filter((n) => n > last), range(BACKLOG - 1 - last, last + 1));
    for (const { message } of s.errors.splice(0)) assert.match(message, /may be delivered again/);
  });

  await check("an ordered group keeps each key's order when a worker returns its prefetched events", async (s) => {
    const source = { topic: s.id, group: "g", from: "earliest", distribution: "ordered" };
    const keyOf = (n) => n % 500;
    await Promise.all(range(BACKLOG).map((n) => s.admin.publish(s.id, n, { attributes: { partitionkey: `${keyOf(n)}` } })));
    const seen = [];
    const release = gate();
    await startWorker(s, source, seen, () => release);
    const [held] = seen.at(-1);
    s.client().consume(source, record(seen));
    await until(() => seen.length, range(BACKLOG).filter((n) => n <= held || keyOf(n) !== keyOf(held)).length);
    release.open();
    await until(() => sorted(seen), firstAttempts);
    const byKey = (events) => events.toSorted(([a], [b]) => keyOf(a) - keyOf(b));
    assert.deepEqual(byKey(seen), byKey(firstAttempts));
  });

  await check("a slow handler prefetches nothing, and neither does a group with a delivery limit", async (s) => {
    await publishAll(s.admin, s.id, range(100));
    const release = gate();
    const [slow, prefetched] = watchedClient(s);
    const reached = [];
    const pause = (data, at) => data === at && reached.push(data) && release;
    const source = { topic: s.id, from: "earliest" };
    slow.consume({ ...source, group: "slow" }, ({ data }) => pause(data, 20) || sleep(30));
    const limited = s.client();
    limited.consume({ ...source, group: "limited", maxAttempts: 1 }, ({ data }) => pause(data, 50));
    await until(() => reached.length, 2);
    assert.equal(prefetched(), 0);
    limited.close();
    await until(async () => (await s.server.admin("GET", `topics/${s.id}/groups/limited`)).dead_letters, 1);
  });
}

export const checkAckBatches = (context, transport) =>
  checker(context, transport)("an ack whose lease has ended does not fail the others of its batch", async (s) => {
    await publishAll(s.admin, s.id, range(4));
    const release = gate();
    const seen = [];
    const handler = ({ data }) => seen.push(data) && release;
    s.client().consume({ topic: s.id, group: "g", from: "earliest" }, handler, { concurrency: 8 });
    await until(() => seen, range(4));
    await s.server.admin("POST", `topics/${s.id}/groups/g/seek`, { to: "latest" });
    await publishAll(s.admin, s.id, [4, 5]);
    await until(() => seen, range(6));
    release.open();
    await until(async () => [s.errors.length >= 4, (await s.server.admin("GET", `topics/${s.id}/groups/g`)).lag], [true, 0]);
    assert.deepEqual(seen, range(6));
    for (const { message } of s.errors.splice(0)) assert.match(message, /may be delivered again/);
  });
