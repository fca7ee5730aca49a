// The figures of the overview, and the lists of connections and subscribers that they count.
/* global document */
import assert from "node:assert/strict";
import { MARKUP } from "./fixture.mjs";
import { check, eventually } from "./harness.mjs";
import { assertLayout } from "./pages.mjs";

/** @type {(ui: import("./browser.mjs").Console, clients: import("./clients.mjs").Clients) => Promise<void>} */
export async function checkFigures(ui, clients) {
  await check("the overview's rates are the sums of its protocols", async () => {
    const protocols = [
      { name: "amqp", published: [20], delivered: [7] },
      { name: "cloudevents", published: [8.9], delivered: [30] },
    ];
    const rates = { published: [61.1], delivered: [12], acked: [7], redelivered: [0] };
    const json = { interval_ms: 5000, time_ms: [Date.now()], ready: [0], unacked: [0], ...rates, protocols };
    await ui.page.route(/\/v1\/history/, (route) => route.fulfill({ json }));
    try {
      await ui.go("overview");
      await ui.expectValue("Published", "28.9/s");
      await ui.expectValue("Delivered", "37/s");
      await ui.expectText("28.9/s", ui.card("Message rates"));
    } finally {
      await ui.page.unrouteAll({ behavior: "ignoreErrors" });
    }
  });

  await check("a node shows how many shards it has", () => ui.expectRow("Nodes", { Shards: "1 (#0)" }));

  await check(
    "the overview and the list count clients, and the server's connections are optional",
    async () => {
      const count = async (isCounted) =>
        (await clients.admin("GET", "connections")).connections.filter(isCounted).length;
      const rows = ui.rows("Connections");
      await eventually(async () => {
        const shown = await ui.main.locator('dt:text-is("Connections") + dd').innerText();
        assert.equal(Number(shown), await count(({ peer }) => peer));
      });
      await ui.go("connections");
      await eventually(async () => assert.equal(await rows.count(), await count(({ peer }) => peer)));
      await ui.main.getByLabel("Include internal connections").check();
      await ui.expectRow("Connections", { Name: `route ${MARKUP}`, Protocol: "internal" });
    },
  );

  const topic = `rooms.${MARKUP}`;
  const stop = new AbortController();
  const listen = (pattern) =>
    fetch(`${clients.url}/v1/sse?${new URLSearchParams({ topic: pattern })}`, {
      headers: { authorization: `Bearer ${clients.token}` },
      signal: stop.signal,
    });
  let socket;
  let streams;

  await check("connections show their user, transport and subscriptions", async () => {
    await clients.publish(topic, "first", 1);
    streams = [await listen(topic), await listen("halls.*")];
    const { token } = await clients.admin("POST", "tokens", {
      name: `reader ${MARKUP}`,
      permissions: [{ vhost: "/", configure: "", write: "", read: ".*" }],
    });
    const query = new URLSearchParams({ access_token: token, topic: "rooms.*" });
    const url = `${clients.url.replace("http", "ws")}/v1/ws?${query}`;
    socket = await ui.page.evaluateHandle((url) => new WebSocket(url, "cloudevents.json"), url);
    await ui.go("connections");
    await ui.expectRow("Connections", { User: "automation", Transport: "SSE", Reads: "1 subscription" });
    await ui.expectRow("Connections", {
      User: `reader ${MARKUP}`,
      Transport: "WebSocket",
      Reads: "1 subscription",
    });
    await ui.expectRow("Connections", { Name: MARKUP, User: "worker", Transport: "TCP" });
    await assertLayout(ui, "connections-browsers");
  });

  await check("a topic lists the subscribers that it counts, and closes one", async () => {
    await ui.go(`topics/${encodeURIComponent(topic)}`);
    await ui.expectValue("Subscribers", "2");
    await ui.expectRow("Subscribers", { User: "automation", Transport: "SSE", Subscriptions: topic });
    await ui.expectRow("Subscribers", { User: `reader ${MARKUP}`, Subscriptions: "rooms.*" });
    assert.equal(await ui.rows("Subscribers").count(), 2);
    assert.equal(await ui.page.evaluate(() => document.images.length), 0);
    await ui.card("Retained events").waitFor();
    await assertLayout(ui, "topic-subscribers");

    await ui.act(ui.button("Close", ui.rows("Subscribers").filter({ hasText: "SSE" })));
    await streams[0].text();
    await ui.expectValue("Subscribers", "1");
  });
  stop.abort();
  await socket?.evaluate((open) => open.close());
}
