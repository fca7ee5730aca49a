// Topic subscriptions on one transport: start positions, filters, losses, handlers, presence and refusals.
import assert from "node:assert/strict";
import { nodeOptions } from "./apps.mjs";
import { eventually } from "./harness.mjs";
import { ADMIN, readScopes, sign } from "./server.mjs";
import { checker, gate, until } from "./session.mjs";

export async function checkSubscriptions(context, transport) {
  const check = checker(context, transport);

  await check("subscriptions of one client start at their own positions", async (s) => {
    const [a, b, client] = [`${s.id}.a`, `${s.id}.b`, s.client()];
    const { cursor } = await s.admin.publish(a, 1);
    await s.publish(b, 2, 3);
    await s.publish(a, 4, 5);
    const starts = [
      [a, undefined, [6]],
      [a, "earliest", [1, 4, 5, 6]],
      [a, cursor, [4, 5, 6]],
      [a, "2020-01-01T00:00:00Z", [1, 4, 5, 6]],
      [a, new Date(0), [1, 4, 5, 6]],
      [a, "offset:2", [5, 6]],
      [b, "offset:2", [7]],
      [a, { last: 1 }, [5, 6]],
      [b, { last: 1 }, [3, 7]],
      [`${s.id}.*`, "last_per_topic", [3, 5, 6, 7]],
    ];
    const all = await Promise.all(starts.map(([topic, from]) => s.collect(client, topic, { from })));
    await all.at(-1).has([3, 5]);
    await s.publish(a, 6);
    await s.publish(b, 7);
    for (const [n, [, , expected]] of starts.entries()) await all[n].has(expected);
    const streams = () => s.network.connections.filter(({ isOpen, text }) => isOpen && /GET \/v1\/(sse|ws)/.test(text));
    await until(() => streams().length, 1);
  });

  await check("last events are not mixed with older ones when another room is joined at once", async (s) => {
    const client = s.client();
    await s.publish(`${s.id}.a`, "a1", "a2");
    await s.publish(`${s.id}.b`, "b1", "b2");
    const last = await s.collect(client, `${s.id}.*`, { from: "last_per_topic" });
    await s.collect(client, `${s.id}-other`);
    await s.publish(`${s.id}.a`, "a3");
    await last.has(["a2", "b2", "a3"]);
  });

  await check("last values include more retained messages than the client's credit", async (s) => {
    const values = Array.from({ length: 300 }, (_, n) => `v${100 + n}`);
    const retain = async (data) => {
      await s.server.admin("POST", "retained", { key: `${s.id}.${data}`, data });
      await s.server.admin("DELETE", `topics/${s.id}.${data}`);
    };
    for (let n = 0; n < values.length; n += 50) await Promise.all(values.slice(n, n + 50).map(retain));
    const client = s.client();
    await s.collect(client, `${s.id}-other`);
    const last = await s.collect(client, `${s.id}.*`, { from: "last_per_topic" });
    await last.has(values);
    await s.publish(`${s.id}.v100`, "live");
    await last.has([...values, "live"]);
  });

  await check("retained messages follow a loss, but only for the subscription that asked for them", async (s) => {
    const client = s.client();
    await s.publish(`${s.id}.lamp`, "on");
    const plain = await s.collect(client, `${s.id}.*`);
    const last = await s.collect(client, `${s.id}.*`, { from: "last_per_topic" });
    await last.has(["on"]);
    await s.offline(client, () => s.publish(`${s.id}.door`, "ajar", "closed"));
    await Promise.all([last.has(["on", "ajar", "closed"]), plain.has(["ajar", "closed"])]);
    await s.offline(client, async () => {
      await s.server.admin("POST", "retained", { key: `${s.id}.door`, data: "open" });
      await s.server.admin("DELETE", `topics/${s.id}.door`);
    });
    await last.has(["on", "ajar", "closed", "lost", "open"]);
    await plain.has(["ajar", "closed", "lost"]);
  });

  await check("patterns on one connection match as they do on the server", async (s) => {
    const client = s.client();
    const topics = ["", ".a", ".a.b", ".b", ".a.a.b", ".a..b", ".ü/ %"].map((rest) => s.id + rest);
    const patterns = ["", ".*", ".#", ".#.b", ".a.#", ".*.b", ".a.*.b", ".#.a.#", ".*.#.*", ".ü/ %"].map(
      (rest) => s.id + rest,
    );
    const shared = await Promise.all(patterns.map((pattern) => s.collect(client, pattern)));
    for (const topic of topics) await s.publish(topic, topic);
    for (const [n, pattern] of patterns.entries()) {
      // Over WebSocket, only the server matches.
      const alone = await s.collect(s.client(nodeOptions("websocket")), pattern, { from: "earliest" });
      await eventually(() =>
        assert.ok(alone.data.length && `${alone.data}` === `${shared[n].data}`, `${pattern}: ${shared[n].data}`),
      );
    }
    await shared[2].has(topics);
    await shared[3].has([".a.b", ".b", ".a.a.b", ".a..b"].map((rest) => s.id + rest));
  });

  await check("a stream that an exchange feeds shares a connection with other rooms", async (s) => {
    const client = s.client();
    await s.server.admin("POST", "topics", { name: s.id });
    await s.server.admin("POST", "bindings", { exchange: "amq.direct", queue: s.id, key: `${s.id}-key` });
    const [stream, other] = await Promise.all([s.collect(client, s.id), s.collect(client, `${s.id}-key`)]);
    const headers = { authorization: `Bearer ${ADMIN}`, "content-type": "application/json" };
    await fetch(`${s.server.url}/v1/exchanges/amq.direct/events?key=${s.id}-key`, {
      method: "POST",
      headers,
      body: "1",
    });
    await s.publish(`${s.id}-key`, 2);
    await other.has([2]);
    await stream.has([1]);
  });

  await check("a saved cursor continues after the last handled event", async (s) => {
    const [client, handled] = [s.client(), []];
    await s.publish(s.id, 1, 2, 3, 4);
    const first = client.subscribe(s.id, (event) => handled.push(event) === 2 && first.close(), { from: "earliest" });
    await until(() => client.state, "idle");
    assert.deepEqual([handled.map(({ data }) => data), first.cursor], [[1, 2], handled[1].framegatecursor]);
    await (await s.collect(client, s.id, { from: first.cursor })).has([3, 4]);
  });

  await check("past and missed events are marked as replayed, and new ones are not", async (s) => {
    const client = s.client();
    await s.publish(s.id, "past");
    const [room, fresh] = await Promise.all([s.collect(client, s.id, { from: { last: 5 } }), s.collect(client, s.id)]);
    await room.has(["past"]);
    await s.publish(s.id, "new");
    await room.has(["past", "new"]);
    await Promise.all([s.collect(client, `${s.id}-other`), s.publish(s.id, "joining")]);
    await Promise.all([room.has(["past", "new", "joining"]), fresh.has(["new", "joining"])]);
    await s.offline(client, () => s.publish(s.id, "missed"));
    await until(() => [room.data.length, fresh.data.length], [4, 3]);
    await s.publish(s.id, "new again");
    const marks = ({ events }) => events.map(({ framegatereplayed }) => framegatereplayed);
    await until(() => marks(room), [true, false, false, true, false]);
    await until(() => marks(fresh), [false, false, true, false]);
  });

  await check("each subscription has its own filter", async (s) => {
    const client = s.client();
    const filters = [{ exact: { type: "red" } }, [{ sql: "type <> 'red'" }], null];
    const [red, others, all] = await Promise.all(filters.map((filter) => s.collect(client, s.id, { filter })));
    for (const type of ["red", "green", "red"]) await s.admin.publish(s.id, type, { attributes: { type } });
    await Promise.all([red.has(["red", "red"]), others.has(["green"]), all.has(["red", "green", "red"])]);
  });

  await check("events that retention removed during an outage are reported as a loss", async (s) => {
    const client = s.client();
    await s.server.admin("PUT", `policies/${s.id}`, {
      pattern: `^${s.id}$`,
      apply_to: "topics",
      definition: { "max-length": 1 },
    });
    const room = await s.collect(client, s.id);
    await s.offline(client, async () => {
      await s.publish(s.id, 1, 2, 3);
      await until(async () => (await s.admin.history(s.id)).events.length, 1);
    });
    await room.has(["lost", 3]);
    assert.deepEqual(client.states, ["connecting", "connected", "reconnecting", "connected"]);
  });

  await check(
    "a cursor of another store is a loss for its subscription only, and an error without onLoss",
    async (s) => {
      const client = s.client();
      const healthy = await s.collect(client, s.id);
      await s.publish(s.id, 1);
      const foreign = await s.collect(client, s.id, { from: "zzz.0:zzzzzz", onLoss: undefined });
      await s.publish(s.id, 2);
      await Promise.all([healthy.has([1, 2]), foreign.has([1, 2])]);
      assert.deepEqual(
        s.errors.splice(0).map(({ code, target }) => [code, target]),
        [["lost", s.id]],
      );
    },
  );

  await check("a loss after a new subscription's cursor is not reported to others at the same cursor", async (s) => {
    const client = s.client();
    const other = await s.collect(client, s.id);
    await s.publish(s.id, 1);
    await other.has([1]);
    await s.publish(`${s.id}.deleted`, "removed");
    await s.server.admin("DELETE", `topics/${s.id}.deleted`);
    const late = await s.collect(client, `${s.id}.*`, { from: other.events[0].framegatecursor });
    await s.publish(s.id, 2);
    await Promise.all([late.has(["lost"]), other.has([1, 2])]);
  });

  await check("a handler that throws is reported, and gets the next event", async (s) => {
    const [cause, handled] = [new Error("a bug"), []];
    const handler = ({ data }) => {
      handled.push(data);
      if (data === 1) throw cause;
      if (data === 2) return Promise.reject(cause);
    };
    await s.client().subscribe(s.id, handler).ready;
    await s.publish(s.id, 1, 2, 3);
    await until(() => handled, [1, 2, 3]);
    assert.deepEqual(
      s.errors.splice(0).map((error) => [error.code, error.cause]),
      [
        ["handler", cause],
        ["handler", cause],
      ],
    );
  });

  await check("a blocked handler leaves the backlog on the server, and can join a room", async (s) => {
    const [client, release, handled, count] = [s.client(), gate(), [], 1000];
    const events = Array.from({ length: count }, (_, n) => ({
      specversion: "1.0",
      id: `${n}`,
      source: "/",
      type: "t",
      data: n,
    }));
    const headers = { authorization: `Bearer ${ADMIN}`, "content-type": "application/cloudevents-batch+json" };
    await fetch(`${s.server.url}/v1/topics/${s.id}/events`, { method: "POST", headers, body: JSON.stringify(events) });
    const handler = async ({ data }) => {
      if (data === 0) await release.then(() => s.collect(client, `${s.id}-other`));
      handled.push(data);
    };
    const subscription = client.subscribe(s.id, handler, { from: "earliest" });
    // The position at which the client would resume shows how much it has accepted. A WebSocket's credit of 256
    // includes the running event.
    const from = transport === "sse" ? "offset:256" : "offset:255";
    const limit = (await s.admin.history(s.id, { from, limit: 1 })).events[0].framegatecursor;
    await until(() => subscription.from, limit);
    await s.admin.history(s.id, { limit: 1 });
    assert.equal(subscription.from, limit);
    s.network.reset();
    release.open();
    await until(() => handled.length, count);
    assert.deepEqual(handled, [...events.keys()]);
  });

  await check("presence lists users, reports joins and leaves, and ignores changes of other rooms", async (s) => {
    const user = (sub, name) => s.client({ token: sign(sub, [`read:topic:${s.id}*`], { name }) });
    const [ann, bob, changes] = [user("ann", "Ann"), user("bob", "Bob"), []];
    const onPresence = ({ change, name, users, userCount }) =>
      changes.push([change, name, users.map(({ user }) => user), userCount]);
    await s.collect(ann, s.id, { onPresence });
    await until(() => changes.at(-1)?.[2], ["jwt:ann"]);
    assert.equal(changes.splice(0)[0][0], "sync");
    const room = await s.collect(bob, s.id);
    await until(() => changes.length, 1);
    const { users, userCount } = await ann.presence(s.id);
    assert.deepEqual([users.map(({ name }) => name), userCount], [["Ann", "Bob"], 2]);
    assert.deepEqual(
      (await ann.presence(s.id, { after: "jwt:ann" })).users.map(({ name }) => name),
      ["Bob"],
    );
    await s.collect(bob, `${s.id}-other`);
    room.subscription.close();
    await until(
      () => changes,
      [
        ["join", "Bob", ["jwt:ann", "jwt:bob"], 2],
        ["leave", "Bob", ["jwt:ann"], 1],
      ],
    );
  });

  await check("a new room renews the token once, and a refused room ends alone", async (s) => {
    const [a, b, secret, asked] = [`${s.id}.a`, `${s.id}.b`, `${s.id}.secret`, []];
    const token = ({ topics }) =>
      asked.push(topics) && sign("ann", readScopes(topics.filter((topic) => topic !== secret)));
    const client = s.client({ token });
    const [first, second] = [await s.collect(client, a), await s.collect(client, b)];
    await assert.rejects(s.collect(client, secret), {
      name: "FramegateError",
      status: 403,
      target: secret,
      retryable: false,
    });
    await assert.rejects(s.collect(client, a, { from: "2020-13-45T00:00:00Z" }), { status: 400, target: a });
    await s.publish(a, 1);
    await s.publish(b, 2);
    await Promise.all([first.has([1]), second.has([2])]);
    assert.deepEqual(asked, [[a], [a, b], [a, b, secret]]);
    assert.deepEqual([s.errors.splice(0).length, client.states], [2, ["connecting", "connected"]]);
    if (transport === "websocket") assert.equal(s.network.streams, 1);
  });

  await check("tokens keep the rights of recent rooms, so that other users see no leave", async (s) => {
    const asked = [];
    const scopes = (topics) => topics.flatMap((topic) => [`read:topic:${topic}`, `write:topic:${topic}`]);
    // The newline is what a backend returns that passes on the output of a command.
    const token = ({ topics }) => asked.push(topics) && `${sign("ann", scopes(topics))}\n`;
    const [ann, changes] = [s.client({ token }), []];
    await s.collect(s.client(), s.id, { onPresence: ({ change, user }) => changes.push([change, user]) });
    await until(() => changes.length > 0, true);
    const own = await s.collect(ann, s.id);
    for (let visit = 0; visit < 3; visit++) {
      (await s.collect(ann, `${s.id}.room${visit}`)).subscription.close();
      await ann.publish(`${s.id}.topic${visit}`, 1);
    }
    await s.publish(s.id, 1);
    await own.has([1]);
    assert.deepEqual(ann.states, ["connecting", "connected"]);
    await until(() => changes.filter(([, user]) => user === "jwt:ann"), [["join", "jwt:ann"]]);

    for (let n = 0; n < 30; n++) await ann.publish(`${s.id}.many${n}`, 1);
    assert.equal(Math.max(...asked.map(({ length }) => length)), 34, "32 past names, the room and the new name");
  });

  await check("an expired token and a failing callback are retried", async (s) => {
    const scopes = readScopes([s.id]);
    const tokens = [() => sign("ann", scopes, { seconds: -600 }), () => assert.fail("down"), () => sign("ann", scopes)];
    await s.collect(s.client({ token: () => tokens.shift()() }), s.id);
    assert.equal(tokens.length, 0);
  });

  await check("each failure of the token callback is reported once, without the token", async (s) => {
    const [token, warnings] = [sign("ann", readScopes([s.id])), []];
    const results = [() => Promise.reject(new Error("down")), () => ({ token }), () => ({ token }), () => token];
    await s.collect(s.client({ token: () => results.shift()(), onWarning: (message) => warnings.push(message) }), s.id);
    assert.deepEqual(warnings, [
      "the token callback failed: Error: down",
      "the token callback failed: TypeError: expected a string or undefined, got object",
    ]);
  });

  await check("a refused login stops the client with its reason", async (s) => {
    const scopes = readScopes([s.id]);
    const logins = [
      ["bad_signature", () => sign("ann", scopes, { secret: "another" })],
      ["token_expired", sign("ann", scopes, { seconds: -600 })],
      ["invalid", "wrong"],
      ["missing", undefined],
    ];
    for (const [reason, token] of logins) {
      const [client, before] = [s.client({ token }), s.network.streams];
      await assert.rejects(s.collect(client, s.id), { status: 401, reason, retryable: false });
      assert.deepEqual([client.states, s.network.streams - before], [["connecting", "failed"], 1], reason);
      assert.deepEqual(
        s.errors.splice(0).map((error) => error.reason),
        [reason],
      );
      await assert.rejects(client.publish(s.id, 1), { status: 401, reason });
    }
  });

  await check("a client without credentials reads public topics only", async (s) => {
    const [client, topic] = [s.client({ token: undefined }), `public.${s.id}`];
    const news = await s.collect(client, topic);
    await assert.rejects(s.collect(client, s.id), { status: 401, reason: "missing", target: s.id });
    await assert.rejects(client.publish(topic, "forged"), { status: 401 });
    await s.publish(topic, 1);
    await news.has([1]);
    assert.deepEqual([(await client.history(topic)).events.length, s.errors.splice(0).length], [1, 1]);
  });

  await check("a pattern ends when its login does, instead of continuing with the public topics", async (s) => {
    const [pattern, open, tokens] = [`*.${s.id}`, `public.${s.id}`, [sign("ann", readScopes([`*.${s.id}`]))]];
    const client = s.client({ cookies: true, token: () => tokens.pop() });
    const [all, news] = await Promise.all([s.collect(client, pattern), s.collect(client, open)]);
    // With `cookies`, each outage calls the token function, which now has no token.
    await s.offline(client, () => s.publish(`private.${s.id}`, "private"));
    await until(
      () => s.errors.map(({ target, status, reason }) => [target, status, reason]),
      [[pattern, 401, "missing"]],
    );
    s.errors.length = 0;
    await s.publish(open, "public");
    await news.has(["public"]);
    assert.deepEqual(all.data, []);
    const resumed = await s.collect(s.client(), pattern, { from: all.subscription.cursor });
    await resumed.has(["private", "public"]);
  });

  await check("the delays between attempts double up to a limit, with jitter", async (s) => {
    // No other timer is this long, so these can be recorded and skipped.
    const [min, max, delays, setTimeout] = [1e8, 8e8, [], globalThis.setTimeout];
    globalThis.setTimeout = (action, ms, ...rest) =>
      setTimeout(action, ms >= min / 2 && ms <= max && delays.push(ms) ? 0 : ms, ...rest);
    s.network.isRefusing = true;
    try {
      const client = s.client({ backoff: { min, max } });
      client.subscribe(s.id, () => {});
      await eventually(() => assert.ok(delays.length >= 6));
      client.close();
    } finally {
      globalThis.setTimeout = setTimeout;
    }
    for (const [n, ceiling] of [1e8, 2e8, 4e8, 8e8, 8e8, 8e8].entries())
      assert.ok(delays[n] >= ceiling / 2 && delays[n] <= ceiling, `${delays}`);
    assert.notEqual(delays[4], delays[5]);
  });
}

/** Takes the 15 s for which the client retries, so it runs beside the other checks. */
export const checkUnknownKey = (context, transport) =>
  checker(context, transport)("a token with an unknown key is retried before it ends the subscription", async (s) => {
    let tokens = 0;
    // The server has no key for this algorithm.
    const token = () => ++tokens && sign("ann", readScopes([s.id]), { bits: 512 });
    const client = s.client({ token, backoff: { min: 2000, max: 4000 } });
    await assert.rejects(s.collect(client, s.id), { status: 401, reason: "unknown_key", retryable: false });
    assert.deepEqual(
      [client.states, tokens, s.errors.splice(0).length],
      [["connecting", "reconnecting", "failed"], 1, 1],
    );
  });
