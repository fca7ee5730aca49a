// Queues, groups, requests, publishing and history.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import WebSocket from "ws";
import { ADMIN, sign } from "./server.mjs";
import { checker, gate, until } from "./session.mjs";

export async function checkConsumers(context, transport) {
  const check = checker(context, transport);

  await check("a consumer acknowledges, retries after an exception and can reject", async (s) => {
    const [queue, seen] = [await s.queue(), []];
    const handler = async ({ data, framegateattempt }, delivery) => {
      seen.push(`${data} ${framegateattempt}`);
      if (data === "throws" && framegateattempt === 1) throw new Error("once");
      if (data === "rejected") await delivery.nack({ requeue: false });
      if (data === "early") await delivery.ack();
    };
    await s.publish(queue, "plain", "throws", "rejected", "early");
    const client = s.client();
    const consumer = client.consume(queue, handler, { retryDelay: 1 });
    await until(() => seen.toSorted(), ["early 1", "plain 1", "rejected 1", "throws 1", "throws 2"]);
    consumer.close();
    await until(() => client.state, "idle");
    assert.deepEqual(
      s.errors.splice(0).map(({ code }) => code),
      ["handler"],
    );
    await until(async () => (await s.server.admin("GET", `queues/${s.id}`)).consumers, 0);
    // Anything unsettled would come before this.
    await s.publish(queue, "last");
    client.consume(queue, handler);
    await until(() => seen.slice(5), ["last 1"]);
  });

  await check("a consumer runs `concurrency` handlers, and settles them after close", async (s) => {
    const [queue, client, release, started, rest] = [await s.queue(), s.client(), gate(), [], []];
    await s.publish(queue, 1, 2, 3);
    const consumer = client.consume(queue, ({ data }) => started.push(data) && release, { concurrency: 2 });
    await until(() => started, [1, 2]);
    consumer.close();
    release.open();
    await until(() => client.state, "idle");
    client.consume(queue, ({ data }) => rest.push(data));
    await until(() => [started, rest], [[1, 2], [3]]);
  });

  await check("an event that was not acknowledged before an outage is delivered again, unless its lease lasts", async (s) => {
    const [queue, client, release, attempts] = [await s.queue(), s.client(), gate(), []];
    await s.publish(queue, 1);
    client.consume(queue, ({ framegateattempt }) => attempts.push(framegateattempt) === 1 && release, {
      concurrency: 2,
    });
    await until(() => attempts, [1]);
    await s.offline(client, () => {});
    if (transport === "sse") {
      release.open();
      await until(async () => (await s.server.admin("GET", `queues/${queue.queue}`)).unacked, 0);
      return assert.deepEqual(attempts, [1]);
    }
    await until(() => attempts, [1, 2]);
    release.open();
    await until(() => s.errors.length, 1);
    assert.match(s.errors.pop().message, /may be delivered again/);
  });

  await check("the members of a group share its events", async (s) => {
    const [source, release, seen] = [{ topic: s.id, group: "workers", from: "earliest" }, gate(), [[], []]];
    await s.publish(s.id, 1, 2, 3, 4);
    for (const own of seen) await s.client().consume(source, ({ data }) => own.push(data) && release).ready;
    await until(() => seen, [[1], [2]]);
    release.open();
    await until(() => seen.flat().sort(), [1, 2, 3, 4]);
  });

  await check("a group follows a pattern, and each event names its topic", async (s) => {
    const topics = [];
    await s.client().consume({ topic: `${s.id}.#`, group: "g" }, (event) => topics.push(event.framegatetopic)).ready;
    await s.publish(`${s.id}.a`, 1);
    await s.publish(`${s.id}.b.c`, 2);
    await until(() => topics, [`${s.id}.a`, `${s.id}.b.c`]);
  });

  await check("a missing or deleted queue ends its consumer only", async (s) => {
    const [queue, client] = [await s.queue(), s.client()];
    const room = await s.collect(client, `${s.id}-room`);
    await assert.rejects(client.consume({ queue: "missing" }, () => {}).ready, { status: 404, target: "missing" });
    await client.consume(queue, () => {}).ready;
    await s.server.admin("DELETE", `queues/${s.id}`);
    await until(() => s.errors.map(({ target }) => target), ["missing", s.id]);
    s.errors.length = 0;
    await s.publish(`${s.id}-room`, 1);
    await room.has([1]);
  });

  await check("a deleted group ends its consumer, and is not created again", async (s) => {
    const client = s.client();
    await client.consume({ topic: s.id, group: "g" }, () => {}).ready;
    await s.server.admin("DELETE", `topics/${s.id}/groups/g`);
    await until(() => client.state, "failed");
    assert.equal(s.errors.pop().code, "gone");
    await assert.rejects(s.server.admin("GET", `topics/${s.id}/groups/g`), /404/);
  });

  await check("a job whose handler rejects it fails after its last attempt", async (s) => {
    const { id } = await s.server.admin("POST", `job-queues/${s.id}/jobs`, { data: 1, attempts_max: 2 });
    const client = s.client();
    let attempts = 0;
    const consumer = client.consume({ queue: s.id }, (_, delivery) => {
      attempts += 1;
      return delivery.nack({ requeue: false });
    });
    await until(async () => (await s.server.admin("GET", `jobs/${id}`)).state, "failed");
    consumer.close();
    await until(() => client.state, "idle");
    assert.equal(attempts, 2);
  });

  await check("an exception discards no message that only resembles a job", async (s) => {
    const [queue, client, retried] = [await s.queue(), s.client(), []];
    await s.admin.publish(queue, "attribute", { attributes: { jobid: "7", replyto: "framegate.reply.job.7" } });
    await s.server.admin("POST", `job-queues/${s.id}-jobs/jobs`, { data: "relayed" });
    await s.server.admin("POST", "bindings", { exchange: "amq.direct", ...queue, key: s.id });
    await s.server.admin("POST", "routes", { from: `jobs:${s.id}-jobs`, to: "exchange:amq.direct", to_key: s.id });
    const handler = ({ data, framegateattempt }) => (framegateattempt > 1 ? retried.push(data) : assert.fail("once"));
    const consumer = client.consume(queue, handler, { retryDelay: 1.5 });
    await until(() => retried.toSorted(), ["attribute", "relayed"]);
    consumer.close();
    await until(() => client.state, "idle");
    assert.equal(s.errors.splice(0).length, 2);
  });

  await check("a request to a topic or a queue gets its reply", async (s) => {
    const scopes = (kind, names) => names.flatMap((name) => [`read:${kind}:${name}`, `write:${kind}:${name}`]);
    let tokens = 0;
    const token = ({ topics, queues }) =>
      ++tokens && sign("worker", [...scopes("topic", topics), ...scopes("queue", queues)]);
    const [queue, topic, worker] = [await s.queue(), `${s.id}-topic`, s.client({ token })];
    let confirmed = 0;
    const double = (request) => worker.reply(request, request.data * 2).then(() => confirmed++);
    await Promise.all([worker.subscribe(topic, double).ready, worker.consume(queue, double).ready]);
    const caller = s.client({ token: sign("ann", [`write:topic:${topic}`, `write:queue:${s.id}`]) });
    const replies = [await caller.request(topic, 1), await caller.request(queue, 2)];
    assert.deepEqual(
      replies.map(({ data }) => data),
      [2, 4],
    );
    // The caller has its reply before the worker has the confirmation.
    await until(() => confirmed, 2);
    assert.equal(tokens, 2, "one token for subscribing, and one for all replies");
  });
}

/** Outlasts the server's lease of 30 s, so it runs beside the other checks. */
export const checkLongHandler = (context, transport) =>
  checker(context, transport)("a handler keeps its event for longer than the lease", async (s) => {
    const [queue, client, attempts] = [await s.queue(), s.client(), []];
    await s.publish(queue, 1);
    const handler = async ({ framegateattempt }) => {
      attempts.push(framegateattempt);
      await sleep(32_000);
      consumer.close();
    };
    const consumer = client.consume(queue, handler, { concurrency: 2 });
    await until(() => client.state, "idle");
    assert.deepEqual(attempts, [1]);
  });

export async function checkCalls(context) {
  const check = checker(context, "sse");

  await check("publish carries JSON, text, bytes and attributes, and the server adds the publisher", async (s) => {
    const client = s.client({ token: sign("ann", [`read:topic:${s.id}`, `write:topic:${s.id}`]) });
    const room = await s.collect(client, s.id);
    const large = "ä\n€".repeat(50_000);
    for (const data of [{ a: [1] }, large, new Uint8Array([0, 255]), undefined]) await client.publish(s.id, data);
    await client.publish(s.id, null, {
      attributes: { type: "framegate", subject: "7", lost: true, framegatetopic: "other" },
    });
    await room.has([{ a: [1] }, large, undefined, undefined, null]);
    const { type, subject, framegatetopic, framegateuser } = room.events[4];
    assert.deepEqual([type, subject, framegatetopic, framegateuser], ["framegate", "7", s.id, "jwt:ann"]);
    assert.equal(room.events[2].data_base64, "AP8=");
  });

  await check("a publish whose response is lost is repeated, stored once and not overtaken", async (s) => {
    const client = s.client();
    s.network.resetAt = "202 Accepted";
    const first = [1, 2].map((n) => client.publish(s.id, n));
    await sleep(0);
    const results = await Promise.all([...first, client.publish(s.id, 3)]);
    assert.deepEqual(
      results.map(({ offset, duplicate }) => [offset, duplicate]),
      [
        [0, true],
        [1, true],
        [2, false],
      ],
    );
    const again = await client.publish(s.id, 2, { attributes: { id: results[1].id } });
    assert.deepEqual([again.offset, again.duplicate], [1, true]);
  });

  await check("an id is deduplicated among the clients of one user, and not across users", async (s) => {
    const duplicates = [];
    for (const [user, data] of [["ann", 1], ["bob", 1], ["cy", 2], ["ann", 1]]) {
      const client = s.client({ token: sign(user, [`write:topic:${s.id}`]) });
      duplicates.push((await client.publish(s.id, data, { id: "vote" })).duplicate);
    }
    assert.deepEqual(duplicates, [false, false, false, true]);
    assert.deepEqual(
      (await s.admin.history(s.id)).events.map(({ source, id }) => [source, id]),
      ["ann", "bob", "cy"].map((user) => [`/clients/jwt%3A${user}`, "vote"]),
    );
  });

  await check("a call renews a token that has expired or lacks its right, once", async (s) => {
    const asked = [];
    const lifetimes = [-600];
    const scopes = (topics) => topics.filter((topic) => topic !== "secret").map((topic) => `write:topic:${topic}`);
    const token = ({ topics }) => asked.push(topics) && sign("ann", scopes(topics), { seconds: lifetimes.shift() });
    const client = s.client({ token });
    for (const topic of [s.id, s.id, `${s.id}.b`, s.id, `${s.id}.b`]) await client.publish(topic, 1);
    await assert.rejects(client.publish("secret", 1), { status: 403, code: "forbidden" });
    assert.deepEqual(asked, [[s.id], [s.id], [`${s.id}.b`, s.id], ["secret", s.id, `${s.id}.b`]]);
  });

  await check("calls end at their timeout, and when the client closes", async (s) => {
    const client = s.client();
    await assert.rejects(client.request(await s.queue(), 1, { timeout: 1000 }), { code: "timeout" });
    s.network.isSilent = true;
    await assert.rejects(client.publish(s.id, 1, { timeout: 100 }), { code: "timeout", retryable: true });
    const calls = [
      client.publish(s.id, 1),
      client.publish(s.id, 2),
      client.history(s.id),
      client.subscribe(s.id, () => {}).ready,
    ];
    client.close();
    await Promise.all(calls.map((call) => assert.rejects(call, { code: "closed" })));
    assert.throws(() => client.subscribe(s.id, () => {}), { code: "closed" });
  });

  await check(
    "history is empty for a new topic and pages through a used one, and a subscription continues after it",
    async (s) => {
      const client = s.client();
      assert.deepEqual(await client.history(s.id, { from: "latest" }), { events: [], next: undefined });
      const nobody = { topic: s.id, subscribers: 0, members: [], users: [], userCount: 0, next: null };
      assert.deepEqual(await client.presence(s.id), nobody);
      await assert.rejects(s.client({ url: `${s.network.url}/wrong` }).history(s.id), { status: 404 });
      await s.publish(s.id, 1, 2, 3);
      assert.deepEqual((await client.history(s.id, { until: new Date(1000) })).events, []);
      const first = await client.history(s.id, { limit: 2 });
      const second = await client.history(s.id, { limit: 2, from: first.next });
      const newest = await client.history(s.id, { limit: 2, from: "latest", reverse: true });
      assert.deepEqual(
        [first, second, newest].map(({ events }) => events.map(({ data }) => data)),
        [[1, 2], [3], [3, 2]],
      );
      assert.equal(second.next, undefined);
      await (await s.collect(client, s.id, { from: first.events[1].framegatecursor })).has([3]);
    },
  );

  await check("`type` is an option of publish, request and reply", async (s) => {
    const client = s.client({ onWarning: (message) => s.errors.push(message) });
    const room = await s.collect(client, s.id);
    await client.publish(s.id, 1, { type: "paid", attributes: { type: "other", subject: "7" } });
    await client.publish(s.id, 2);
    await room.has([1, 2]);
    await client.publish(s.id, 3, { type: "typing", ephemeral: true });
    await until(() => room.events.map(({ type }) => type), ["paid", "message", "typing"]);
    assert.equal(room.events[0].subject, "7");

    const queue = { queue: `${s.id}.calls` };
    await s.server.admin("POST", "queues", { name: queue.queue });
    const replied = new Promise((resolve) => {
      client.consume(queue, (request) => resolve(client.reply(request, request.type, { type: "answer" })));
    });
    const [reply] = await Promise.all([client.request(queue, 1, { type: "question" }), replied]);
    assert.deepEqual([reply.data, reply.type], ["question", "answer"]);
  });

  await check("history applies a filter, and subscriptions get the same time and offset", async (s) => {
    const client = s.client({ onWarning: (message) => s.errors.push(message) });
    const rooms = [];
    for (const transport of ["sse", "websocket"]) rooms.push(await s.collect(s.client({ transport, WebSocket }), s.id));
    for (const [n, type] of ["a", "b", "a"].entries()) await client.publish(s.id, n, { attributes: { type } });
    const read = async (filter) => (await client.history(s.id, { filter })).events.map(({ data }) => data);
    assert.deepEqual(await read({ exact: { type: "a" } }), [0, 2]);
    assert.deepEqual(await read([{ sql: "TRUE" }, { not: { exact: { type: "a" } } }]), [1]);
    const stamps = ({ events }) => events.map(({ framegateoffset, framegatetime }) => [framegateoffset, framegatetime]);
    const stored = stamps(await client.history(s.id));
    for (const room of rooms) await until(() => stamps(room), stored);
  });

  await check("a request that loses its login fails at once, and the late reply is dropped", async (s) => {
    const [queue, worker, release, replies] = [await s.queue(), s.client(), gate(), []];
    let requests = 0;
    const consumer = worker.consume(queue, async (request) => {
      requests++;
      await release;
      // The server removes the reply queue shortly after the call has ended.
      await until(() => worker.reply(request, 1), undefined);
      replies.push(request.framegateattempt);
      consumer.close();
    });
    // Deleting a stored token ends its calls as an expiry does, at a moment of the check's choosing.
    const { token } = await s.server.admin("POST", "tokens", {
      name: s.id,
      permissions: [{ vhost: "/", write: ".*", read: ".*", configure: ".*" }],
    });
    const caller = s.client({ token: () => token });
    await caller.publish(`${s.id}-topic`, "accepted");
    const failed = caller.request(queue, 1, { timeout: 300_000 }).catch((error) => [error.status, error.code]);
    await until(() => requests, 1);
    await s.server.admin("DELETE", `tokens/${s.id}`);
    assert.deepEqual(await failed, [401, "unauthorized"]);
    release.open();
    await until(() => [replies, worker.state], [[1], "idle"]);
    assert.equal(s.network.sent.match(/POST \S*\/request/g).length, 1);
  });

  await check("the option vhost applies to calls and to both transports", async (s) => {
    await s.server.admin("PUT", `vhosts/${s.id}`, {});
    const clients = ["sse", "websocket"].map((transport) => s.client({ vhost: s.id, transport, WebSocket }));
    const rooms = await Promise.all(clients.map((client) => s.collect(client, s.id)));
    await s.publish(s.id, "default vhost");
    await clients[0].publish(s.id, "own vhost");
    for (const room of rooms) await room.has(["own vhost"]);
  });

  await check("mistakes are named at once, and SSE stands in for a missing WebSocket", async (s) => {
    const [client, handler] = [s.client(), () => {}];
    const starts = [7, "", "Earliest", "undefined", "2020-01-01", new Date(NaN), {}, { last: "5" }, { last: 1.5 }];
    const bodies = [new ArrayBuffer(2), new Blob(["x"]), new Map([[1, 2]]), new Int16Array(1), handler];
    const mistakes = [
      [() => new s.Client(), /invalid url "undefined"/],
      [() => s.client({ url: "ws://127.0.0.1" }), /invalid url "ws:/],
      [() => s.client({ transport: "polling" }), /invalid transport "polling"/],
      [() => s.client({ silenceTimeout: 0 }), /invalid silenceTimeout "0"/],
      [() => client.subscribe("", handler), /invalid name ""/],
      [() => client.subscribe("a"), /invalid handler "undefined"/],
      [() => client.subscribe("a.*", handler, { onPresence: handler }), /invalid topic "a.\*"/],
      ...starts.map((from) => [() => client.subscribe("a", handler, { from }), /TypeError: invalid from/]),
      [() => client.consume({ topic: "a" }, handler), /invalid source "{"topic":"a"}"/],
      [() => client.consume("q", handler), /invalid source "q": expected {queue} or {topic, group}/],
      [() => client.subscribe({ queue: "q" }, handler), /invalid name "{"queue":"q"}": expected a topic or queue name/],
      [() => client.subscribe("a", handler, { from: { last: 1e6 }, onError: handler }).ready, /1000000.*from 0 to/],
      [() => client.consume({ queue: "a" }, handler, { concurrency: "2" }), /invalid concurrency "2"/],
      [() => client.publish("..", 1), /invalid name "\.\."/],
      ...bodies.map((data) => [() => client.publish("a", data), /TypeError: invalid data/]),
      [() => client.reply({ id: "7" }, 1), /invalid replyto "undefined"/],
      [
        () => Array.from({ length: 1001 }, () => client.subscribe("a", handler)),
        /subscriptions "1001": expected 1 to 1000/,
      ],
    ];
    for (const [mistake, message] of mistakes) await assert.rejects(async () => mistake(), message);
    const own = Object.getOwnPropertyDescriptor(globalThis, "WebSocket");
    delete globalThis.WebSocket;
    try {
      assert.equal(new s.Client({ url: s.server.url, token: ADMIN }).transport, "sse");
      assert.throws(() => s.client({ transport: "websocket" }), /invalid WebSocket "undefined"/);
    } finally {
      if (own) Object.defineProperty(globalThis, "WebSocket", own);
    }
  });
}
