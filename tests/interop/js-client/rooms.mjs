// Ephemeral events, user details in presence, revoked users and the server's warnings.
import assert from "node:assert/strict";
import { ADMIN, readScopes, roomScopes, sign } from "./server.mjs";
import { checker, until } from "./session.mjs";

const EPHEMERAL = { ephemeral: true };

export async function checkRooms(context, transport) {
  const check = checker(context, transport);

  await check("an ephemeral event is delivered, but neither stored nor retried", async (s) => {
    const client = s.client({ token: sign("ann", roomScopes([s.id])) });
    const room = await s.collect(client, s.id);
    await s.publish(s.id, 1);
    const { id, offset } = await client.publish(s.id, "typing", EPHEMERAL);
    await room.has([1, "typing"]);
    assert.deepEqual([offset, room.events[1].id, room.events[1].framegateuser], [null, id, "jwt:ann"]);
    assert.equal(s.network.sent.includes("POST /v1/topics"), transport === "sse");
    await s.offline(client, async () => {
      await assert.rejects(client.publish(s.id, "late", { ...EPHEMERAL, timeout: 300_000 }), { code: "network" });
      await s.publish(s.id, 2);
    });
    await room.has([1, "typing", 2]);
    assert.equal((await client.history(s.id)).events.length, 2);
    await assert.rejects(client.publish({ queue: s.id }, 1, EPHEMERAL), /TypeError: invalid target/);
  });

  await check("an ephemeral publish renews a token that lacks the permission", async (s) => {
    let scopes = readScopes;
    const client = s.client({ token: ({ topics }) => sign("ann", scopes(topics)) });
    const room = await s.collect(client, s.id);
    await assert.rejects(client.publish(s.id, 1, EPHEMERAL), { status: 403 });
    scopes = roomScopes;
    await client.publish(s.id, 2, EPHEMERAL);
    await room.has([2]);
    assert.deepEqual(client.states, ["connecting", "connected"]);
  });

  await check("presence has each user's info", async (s) => {
    const login = (user) => s.client({ token: sign(user, readScopes([s.id]), { info: { avatar: user } }) });
    const [ann, bob] = [login("ann"), login("bob")];
    const avatars = ({ users }) => users.map(({ info }) => info.avatar).sort();
    let latest;
    await s.collect(ann, s.id);
    await s.collect(bob, s.id, { onPresence: (change) => (latest = change) });
    await until(() => avatars(latest), ["ann", "bob"]);
    assert.deepEqual(avatars(await bob.presence(s.id)), ["ann", "bob"]);
    ann.close();
    await until(() => [latest.change, latest.info], ["leave", { avatar: "ann" }]);
  });

  await check("a revoked user continues only with a new token", async (s) => {
    const issue = () => sign(s.id, roomScopes([s.id]), { iat: Math.floor(Date.now() / 1000) });
    const old = issue();
    let isBanned = false;
    const tokens = [issue, old, () => old, () => (isBanned ? undefined : old)];
    const clients = tokens.map((token) => s.client({ token }));
    const reasons = [];
    const [room] = await Promise.all(
      clients.map((client, n) => s.collect(client, s.id, { onError: ({ reason }) => (reasons[n] = reason) })),
    );
    isBanned = true;
    const headers = { authorization: `Bearer ${ADMIN}` };
    assert.equal((await fetch(`${s.server.url}/v1/users/jwt:${s.id}/revoke`, { method: "POST", headers })).status, 204);
    await until(() => [...reasons], [undefined, "token_revoked", "token_revoked", "missing"]);
    await assert.rejects(clients[1].publish(s.id, 0), { status: 401, reason: "token_revoked" });
    await clients[0].publish(s.id, 1);
    await room.has([1]);
    await until(() => clients.map(({ state }) => state), ["connected", "failed", "failed", "failed"]);
  });

  await check("a warning of the server is reported once", async (s) => {
    const warnings = [];
    const client = s.client({ onWarning: (message) => warnings.push(message) });
    const [room] = await Promise.all([s.collect(client, s.id), s.collect(client, "orders*")]);
    await until(() => warnings.length, 1);
    await s.offline(client, () => s.publish(s.id, 1));
    await room.has([1]);
    await until(() => client.state, "connected");
    assert.equal(warnings.length, 1);
    assert.match(warnings[0], /orders\*/);
  });
}
