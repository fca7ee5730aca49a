// The choice between WebSocket and SSE.
import assert from "node:assert/strict";
import { checker, until } from "./session.mjs";

export async function checkFallback(context) {
  const check = checker(context, "websocket");

  for (const upgrades of ["stripped", "unanswered"]) {
    await check(`subscriptions resume over SSE once upgrades are ${upgrades}`, async (s) => {
      const client = s.client({ transport: undefined, silenceTimeout: 2000 });
      const room = await s.collect(client, s.id);
      s.network.upgrades = upgrades;
      await s.offline(client, () => s.publish(s.id, 1));
      await room.has([1]);
      assert.equal(client.transport, "sse");
    });
  }

  await check("an outage causes no fallback", async (s) => {
    const client = s.client({ transport: undefined });
    s.network.isRefusing = true;
    const room = s.collect(client, s.id);
    await until(() => s.network.accepted > 6, true);
    s.network.isRefusing = false;
    await room;
    assert.equal(client.transport, "websocket");
  });

  await check("a chosen transport is kept", async (s) => {
    const client = s.client();
    s.network.upgrades = "stripped";
    client.subscribe(s.id, () => {});
    await until(() => s.network.streams > 3, true);
    assert.deepEqual([client.transport, client.state], ["websocket", "reconnecting"]);
  });
}
