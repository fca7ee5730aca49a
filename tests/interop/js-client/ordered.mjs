// `consume` in an ordered group.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { checker, gate, until } from "./session.mjs";

const sourceOf = (s) => ({ topic: s.id, group: "g", distribution: "ordered", from: "earliest" });
const groupOf = (s) => s.server.admin("GET", `topics/${s.id}/groups/g`);
const isEmpty = (s) => until(async () => (await groupOf(s)).lag, 0);

/** Publishes events such as "a1", whose first letter is their key. */
async function publish(s, ...names) {
  for (const name of names) await s.admin.publish(s.id, name, { attributes: { partitionkey: name[0] } });
}

/** Returns a handler that logs the start and end of each event, and whose first call waits for `release`. */
function holdingFirst(log, release) {
  return async ({ data }) => {
    if (log.push(`start ${data}`) === 1) await release;
    log.push(`end ${data}`);
  };
}

/** Removes the reports of acks whose lease had ended with its connection. */
function takeLateAcks(s) {
  for (const { message } of s.errors.splice(0)) assert.match(message, /may be delivered again/);
}

export async function checkOrdered(context, transport) {
  const check = checker(context, transport);

  await check("three concurrent members keep the order of each key through exceptions", async (s) => {
    const keys = [..."abcdefgh"];
    const eventsOf = (key) => Array.from({ length: 12 }, (_, n) => key + n);
    await publish(s, ...keys.flatMap(eventsOf));
    const [handled, running] = [[], []];
    let [overlaps, runningMax] = [0, 0];
    const handler = async ({ data, partitionkey, framegateattempt }) => {
      if (running.includes(partitionkey)) overlaps++;
      runningMax = Math.max(runningMax, running.push(partitionkey));
      await sleep(5);
      running.splice(running.indexOf(partitionkey), 1);
      if (data.slice(1) % 5 === 1 && framegateattempt === 1) throw new Error("once");
      handled.push(data);
    };
    for (let n = 0; n < 3; n++) s.client().consume(sourceOf(s), handler, { concurrency: 5, retryDelay: 10 });
    await until(() => handled.length, 96);
    for (const key of keys) assert.deepEqual(handled.filter(([first]) => first === key), eventsOf(key));
    assert.deepEqual([overlaps, runningMax > 1, s.errors.splice(0).length], [0, true, 24]);
    await isEmpty(s);
  });

  await check("an event that always throws follows the group's schedule, and then releases its key", async (s) => {
    const seen = [];
    await publish(s, "a1", "a2");
    const source = { ...sourceOf(s), maxAttempts: 2, scheduleMs: [1, 3_600_000] };
    const handler = ({ data }) => {
      seen.push(data);
      if (data === "a1") throw new Error("always");
    };
    s.client().consume(source, handler);
    await until(() => seen, ["a1", "a1", "a2"]);
    await isEmpty(s);
    assert.deepEqual([(await groupOf(s)).dead_letters, s.errors.splice(0).length], [1, 2]);

    // The client's default delay of a second would bring a third attempt.
    await s.server.admin("PATCH", `topics/${s.id}/groups/g`, { max_attempts: null });
    await s.server.admin("POST", `topics/${s.id}/groups/g/dead-letters/resend`);
    await until(async () => (await groupOf(s)).blocked[0]?.next_attempt_ms > Date.now() + 600_000, true);
    assert.deepEqual([seen.length, s.errors.splice(0).length], [5, 2]);
  });

  await check("after a reconnect, a key waits for its handler that still runs, and others do not", async (s) => {
    const [client, release, log] = [s.client(), gate(), []];
    await publish(s, "a1", "a2");
    client.consume(sourceOf(s), holdingFirst(log, release), { concurrency: 5 });
    await until(() => log, ["start a1"]);
    await s.offline(client, () => until(async () => (await groupOf(s)).members, 0));
    await publish(s, "b1");
    await until(() => log, ["start a1", "start b1", "end b1"]);
    release.open();
    // Over SSE, the lease has outlived the connection.
    const repeated = transport === "sse" ? [] : ["start a1", "end a1"];
    await until(() => log.slice(3), ["end a1", ...repeated, "start a2", "end a2"]);
    await isEmpty(s);
    takeLateAcks(s);
  });

  if (transport === "sse") return;
  await check("an event that loses its lease while it waits for its key is not handled late", async (s) => {
    const [client, release, log] = [s.client(), gate(), []];
    const handler = holdingFirst(log, release);
    await publish(s, "a1", "a2");
    client.consume(sourceOf(s), handler, { concurrency: 5 });
    await until(() => log, ["start a1"]);
    await s.offline(client, () => until(async () => (await groupOf(s)).members, 0));
    // The client has read the repeated a1 once it handles a later event.
    await publish(s, "b1");
    await until(async () => [log.length, (await groupOf(s)).lag], [3, 2]);
    await s.offline(client, async () => {
      const other = s.client({ url: s.server.url });
      other.consume(sourceOf(s), handler);
      await isEmpty(s);
      other.close();
    });
    release.open();
    await publish(s, "a3");
    await until(() => log.slice(3), ["start a1", "end a1", "start a2", "end a2", "end a1", "start a3", "end a3"]);
    await isEmpty(s);
    takeLateAcks(s);
  });
}

/** Outlasts the server's lease of 30 s, so it runs beside the other checks. */
export const checkLongOrderedHandler = (context, transport) =>
  checker(context, transport)("a handler holds back its key on all members for longer than the lease", async (s) => {
    const [release, log] = [gate(), []];
    await publish(s, "a1", "a2");
    for (let n = 0; n < 2; n++) s.client().consume(sourceOf(s), holdingFirst(log, release), { concurrency: 2 });
    await until(() => log, ["start a1"]);
    await sleep(32_000);
    release.open();
    await until(() => log, ["start a1", "end a1", "start a2", "end a2"]);
    await isEmpty(s);
  });
