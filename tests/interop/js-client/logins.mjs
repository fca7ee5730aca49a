// Changes of the user, and users with more rooms than fit in one token.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { roomScopes, sign } from "./server.mjs";
import { checker, until } from "./session.mjs";

export async function checkLogins(context, transport) {
  const check = checker(context, transport);
  const present = (s, users) => until(async () => (await s.admin.presence(s.id)).users.map(({ user }) => user), users);
  const refusals = (s) => s.errors.splice(0).map(({ target, code }) => [target, code]);

  await check("setToken ends the previous user's calls and private rooms, and resumes the others", async (s) => {
    const inbox = `${s.id}.ann`;
    const client = s.client({ token: sign("ann", roomScopes([s.id, inbox])) });
    const [room] = await Promise.all([s.collect(client, s.id), s.collect(client, inbox)]);
    await client.publish(s.id, 1);
    const unsent = [client.publish(s.id, "unsent"), client.publish(s.id, "waiting")];
    client.setToken(() => sign("bob", roomScopes([s.id])));
    await Promise.all(unsent.map((call) => assert.rejects(call, { code: "closed" })));
    await client.publish(s.id, 2);
    await room.has([1, 2]);
    assert.equal(room.events[1].framegateuser, "jwt:bob");
    await present(s, ["jwt:bob"]);
    await until(() => refusals(s), [[inbox, "forbidden"]]);

    client.setToken(undefined);
    await assert.rejects(client.publish(s.id, 3), { status: 401 });
    await until(() => refusals(s), [[s.id, "unauthenticated"]]);
  });

  await check("a client forgets its token with its last subscription", async (s) => {
    let user = "ann";
    const client = s.client({ token: () => sign(user, roomScopes([s.id])) });
    (await s.collect(client, s.id)).subscription.close();
    user = "bob";
    const room = await s.collect(client, s.id);
    await client.publish(s.id, 1);
    await room.has([1]);
    assert.equal(room.events[0].framegateuser, "jwt:bob");
    await present(s, ["jwt:bob"]);
  });

  await check("a user reads and writes in 500 private rooms, and a refused one ends alone", async (s) => {
    const [topics, secret] = [Array.from({ length: 500 }, () => `rooms.private.${randomUUID()}`), `${s.id}.secret`];
    const client = s.client({ token: ({ topics }) => sign("ann", roomScopes(topics.filter((name) => name !== secret))) });
    const inbox = await s.collect(client, s.id);
    const refused = assert.rejects(s.collect(client, secret), { status: 403 });
    const rooms = await Promise.all(topics.map((topic) => s.collect(client, topic)));
    await refused;
    assert.deepEqual([refusals(s), client.states], [[[secret, "forbidden"]], ["connecting", "connected"]]);
    const streams = () => s.network.connections.filter(({ isOpen, text }) => isOpen && /GET \/v1\/(sse|ws)/.test(text));
    await until(() => streams().length <= 7, true);

    await s.offline(client, () => s.publish(s.id, "missed"));
    for (let first = 0; first < topics.length; first += 50) {
      await Promise.all(topics.slice(first, first + 50).map((topic) => client.publish(topic, topic)));
    }
    await inbox.has(["missed"]);
    await Promise.all(rooms.map((room, n) => room.has([topics[n]])));
    for (const head of s.network.sent.match(/POST .*?\r\n\r\n/gs)) assert.ok(head.length < 8000, "a proxy refuses this");
  });

  await check("a room that makes the token too large ends alone", async (s) => {
    const [huge, later] = [`${s.id}.huge`, `${s.id}.later`];
    const padding = (topics) => "x".repeat(topics.includes(huge) ? 20_000 : 0);
    const client = s.client({ token: ({ topics }) => sign("ann", roomScopes(topics), { padding: padding(topics) }) });
    const inbox = await s.collect(client, s.id);
    const [, room] = await Promise.all([assert.rejects(s.collect(client, huge), /16384/), s.collect(client, later)]);
    await assert.rejects(client.publish(huge, 0), { status: 401 });
    await Promise.all([client.publish(s.id, 1), client.publish(later, 2)]);
    await Promise.all([inbox.has([1]), room.has([2])]);
    assert.deepEqual([refusals(s), client.states], [[[huge, "token_too_large"]], ["connecting", "connected"]]);
  });

  await check("rooms that move to another connection get each event once", async (s) => {
    let bytesPerRoom = 0;
    const token = ({ topics }) => sign("ann", roomScopes(topics), { padding: "x".repeat(bytesPerRoom * topics.length) });
    const [client, topics] = [s.client({ token }), [1, 2, 3, 4].map((n) => `${s.id}.${n}`)];
    const rooms = await Promise.all(topics.map((topic) => s.collect(client, topic)));
    bytesPerRoom = 5000;
    await Promise.all([s.collect(client, s.id), ...topics.map((topic) => s.publish(topic, 1, 2, 3))]);
    for (const topic of topics) await s.publish(topic, 4);
    for (const room of rooms) await room.has([1, 2, 3, 4]);
  });
}
