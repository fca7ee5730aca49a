// Subscriptions that end at an event, as that of a streamed answer does.
import assert from "node:assert/strict";
import { readScopes, sign } from "./server.mjs";
import { checker, gate, until } from "./session.mjs";

/** Publishes an event of each type, with the type as its data. */
async function publishTypes(s, ...types) {
  for (const type of types) await s.admin.publish(s.id, type, { attributes: { type } });
}

/** Subscribes until `done` or `error`, and records the data and the call of `onEnd`. */
function follow(s, client, options, handler) {
  const seen = [];
  const record = async (event) => {
    await handler?.(event);
    seen.push(event.data);
  };
  const onEnd = () => seen.push("onEnd");
  return { seen, subscription: client.subscribe(s.id, record, { end: ["done", "error"], onEnd, ...options }) };
}

export async function checkEndings(context, transport) {
  const check = checker(context, transport);

  await check("a subscription ends after its handler has finished the last event, and others continue", async (s) => {
    const [client, release] = [s.client(), gate()];
    const other = await s.collect(client, s.id);
    const { seen, subscription } = follow(s, client, { end: "done" }, ({ type }) => type === "done" && release);
    await subscription.ready;
    await publishTypes(s, "word", "done", "late");
    await other.has(["word", "done", "late"]);
    await until(() => seen, ["word"]);
    release.open();
    await publishTypes(s, "done");
    await other.has(["word", "done", "late", "done"]);
    assert.deepEqual(seen, ["word", "done", "onEnd"]);
    assert.equal(subscription.cursor, other.events[1].framegatecursor);
  });

  await check("a replay ends at the first of several types, even if its handler throws", async (s) => {
    const client = s.client();
    await publishTypes(s, "word", "error", "done");
    const { seen } = follow(s, client, { from: "earliest" }, ({ type }) => assert.notEqual(type, "error"));
    await until(() => client.state, "idle");
    assert.deepEqual([seen, s.errors.splice(0).map(({ code }) => code)], [["word", "onEnd"], ["handler"]]);
  });

  await check("a subscription from the last event's cursor ends at once, and one from another does not", async (s) => {
    await publishTypes(s, "word", "done", "late", "error");
    const { events } = await s.admin.history(s.id);
    const expected = [["done", "onEnd"], ["onEnd"], ["error", "onEnd"], ["onEnd"]];
    const live = await s.collect(s.client(), s.id, { from: "earliest" });
    await live.has(events.map(({ data }) => data));
    for (const [n, { framegatecursor }] of live.events.entries()) {
      const client = s.client({ token: sign("ann", readScopes([s.id])) });
      const { seen, subscription } = follow(s, client, { from: framegatecursor });
      await subscription.ready;
      await until(() => [seen, client.state], [expected[n], "idle"]);
    }
  });

  await check("onEnd is not called after close, and an invalid end is named", async (s) => {
    const client = s.client();
    await publishTypes(s, "done");
    const { seen, subscription } = follow(s, client, { from: "earliest" }, () => subscription.close());
    await until(() => [seen, client.state], [["done"], "idle"]);
    for (const end of [true, "", ["done", 1]]) assert.throws(() => follow(s, client, { end }), /invalid end/);
  });
}
