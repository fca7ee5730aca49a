// Compatibility with the released client, whose bundle and example program tests/compat records.
import assert from "node:assert/strict";
import { TRANSPORTS } from "./apps.mjs";
import { check } from "./harness.mjs";
import { checkTypes, run } from "./package.mjs";
import { checker, until } from "./session.mjs";

const RELEASE = "0.1.4";

export async function checkReleased(context) {
  const { home, root } = context;
  const project = `${home}/project`;
  await run(project, "tar", "-xzf", `${root}/tests/compat/interface/client.tar.gz`);
  const released = await import(`${project}/released/client.js`);
  const current = await import(`${project}/exports.js`);

  await check(`the package has every class and method of ${RELEASE}`, async () => {
    assert.deepEqual(Object.keys(released), ["Client", "FramegateError"]);
    for (const [name, { prototype }] of Object.entries(released)) {
      const missing = Object.getOwnPropertyNames(prototype).filter((member) => !(member in current[name].prototype));
      assert.deepEqual(missing, [], name);
    }
  });

  await check(`a program for ${RELEASE} type-checks against the package`, () =>
    checkTypes(context, "released/consumer.ts"),
  );

  for (const transport of TRANSPORTS) {
    await checkKnownOptions(context, transport, "the client");
    await checkKnownOptions({ ...context, Client: released.Client }, transport, `the client of ${RELEASE}`);
    await checkUnknownOptions(context, transport);
  }
}

async function checkKnownOptions(context, transport, name) {
  const check = checker(context, transport);

  await check(`${name} accepts every released option without a warning`, async (s) => {
    const [ignore, filter, from] = [() => {}, { exact: { type: "t" } }, "earliest"];
    const onError = (error) => s.errors.push(error);
    // The session sets the other options of the client.
    const client = s.client({ cookies: false, vhost: "/", silenceTimeout: 45_000, transport, onWarning: onError });
    const options = (id) => ({ id: s.id + id, attributes: { type: "t" }, timeout: 90_000 });
    await s.collect(client, s.id, { from, filter, onLoss: ignore, onPresence: ignore, onError, end: "end", onEnd: ignore });
    await client.publish(s.id, 1, options("event"));
    await client.publish(s.id, 2, { ephemeral: true });
    await client.history(s.id, { since: new Date(0) });
    await client.history(s.id, { from, before: 9, until: new Date(), limit: 1, reverse: true, filter });
    await client.presence(s.id, { limit: 1, after: "a" });
    const group = { topic: s.id, group: "g", from, member: "m", distribution: "filtered", filter };
    if (transport === "sse") group.lease = 60;
    await new Promise((resolve, reject) => {
      const handler = (_, delivery) => resolve(delivery.nack({ delay: 600_000, requeue: true, error: "failed" }));
      client.consume(group, handler, { concurrency: 1, retryDelay: 1, onError: reject });
    });
    const queue = { queue: `${s.id}.calls` };
    await s.server.admin("POST", "queues", { name: queue.queue });
    const replied = new Promise((resolve) => {
      client.consume(queue, (request, delivery) => {
        resolve(client.reply(request, 2, options("reply")).then(() => delivery.ack({ result: 3 })));
      });
    });
    await Promise.all([client.request(queue, 1, options("request")), replied]);
  });
}

async function checkUnknownOptions(context, transport) {
  const check = checker(context, transport);

  await check("an unknown option causes one warning, which lists the known ones", async (s) => {
    const warnings = [];
    const onWarning = (message) => warnings.push(message);
    const client = s.client({ onWarning, getToken: () => {}, backoff: { minimum: 1 }, unset: undefined });
    const room = await s.collect(client, s.id, { filters: [{ sql: "false" }] });
    for (const data of [1, 2]) await client.publish(s.id, data, { kind: "t" });
    await room.has([1, 2]);
    assert.equal((await client.history(s.id, { last: 1 })).events.length, 2);
    assert.equal((await client.presence(s.id, { max: 0 })).subscribers, 1);

    const queue = { queue: `${s.id}.calls` };
    await s.server.admin("POST", "queues", { name: queue.queue });
    const answer = async (request, delivery) => {
      await client.reply(request, 4, { source: "/s" });
      await delivery.nack({ requeue: false, reason: "done" });
    };
    client.consume({ ...queue, durable: true }, answer, { prefetch: 5 });
    assert.equal((await client.request(queue, 3, { ephemeral: true })).data, 4);

    // The server warns too of the options that the client passes on to it.
    const named = () => warnings.flatMap((warning) => /^unknown option "(\w+)"/.exec(warning)?.[1] ?? []).join(" ");
    await until(named, "getToken minimum filters kind last max durable prefetch ephemeral source reason");
    const known = "from, filter, load, onLoss, onPresence, onError, end, onEnd";
    assert.equal(warnings[2], `unknown option "filters": expected one of ${known}`);
  });
}
