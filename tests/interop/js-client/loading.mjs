// A page's state stays current: `load`, the current cursor, and the check of a page that becomes visible.
/* global document */
import assert from "node:assert/strict";
import { check } from "./harness.mjs";
import { Network } from "./network.mjs";
import { ADMIN } from "./server.mjs";
import { checker, gate, until } from "./session.mjs";

/** Longer than any wait of a check, so that only the check of the connection can help. */
const NEVER_MS = 1_000_000;

export async function checkLoading(context, transport) {
  const check = checker(context, transport);

  await check("load runs before the events that are published meanwhile, and again only after a loss", async (s) => {
    const [client, release, seen] = [s.client(), gate(), []];
    const load = async () => {
      seen.push("loading");
      await release;
      seen.push("loaded");
    };
    client.subscribe(`${s.id}.*`, ({ data }) => seen.push(data), { load });
    await until(() => seen, ["loading"]);
    await s.publish(`${s.id}.a`, 1);
    release.open();
    await s.offline(client, () => s.publish(`${s.id}.a`, 2));
    await until(() => seen, ["loading", "loaded", 1, 2]);
    await s.offline(client, async () => {
      await s.publish(`${s.id}.a`, "deleted");
      await s.server.admin("DELETE", `topics/${s.id}.a`);
      await s.publish(`${s.id}.b`, 3);
    });
    await until(() => seen.slice(4), ["loading", "loaded", 3]);
  });

  await check("a load that throws is reported and repeated, and the events wait for it", async (s) => {
    const seen = [];
    await s.publish(s.id, "event");
    const load = () => assert.equal(seen.push("load"), 3);
    s.client().subscribe(s.id, ({ data }) => seen.push(data), { from: "earliest", load });
    await until(() => seen, ["load", "load", "load", "event"]);
    assert.deepEqual(s.errors.splice(0).map(({ code }) => code), ["load", "load"]);
    assert.throws(() => s.client().subscribe(s.id, () => {}, { load: "/api" }), /invalid load/);
  });

  await check("the current cursor starts a subscription, a history and a group, which report a loss", async (s) => {
    const client = s.client();
    const from = await client.cursor(`${s.id}.#`);
    await s.publish(s.id, 1);
    await (await s.collect(client, `${s.id}.#`, { from })).has([1]);
    assert.equal((await client.history(s.id, { from })).lost, undefined);
    await s.server.admin("DELETE", `topics/${s.id}`);
    await s.publish(s.id, 2);
    const { events, lost } = await client.history(s.id, { from });
    assert.deepEqual([events.map(({ data }) => data), lost], [[2], true]);
    const seen = [];
    client.consume({ topic: s.id, group: "g", from }, ({ data }) => void seen.push(data));
    await until(() => seen, [2]);
    assert.deepEqual(s.errors.splice(0).map(({ code }) => code), ["lost"]);
  });
}

export function checkWaking({ browser, server, site, admin }, transport) {
  return check(`Chromium, ${transport}: a page that becomes visible replaces a dead connection`, async () => {
    const [network, page, topic] = [await Network.open(server), await browser.newPage(), `waking.${transport}`];
    await page.goto(site.url);
    const backoff = { min: NEVER_MS, max: NEVER_MS };
    const options = { url: network.url, token: ADMIN, transport, silenceTimeout: NEVER_MS, backoff };
    const app = await page.evaluateHandle(
      async ([options, topic]) => {
        const { Client } = await import(`${options.url}/v1/client.js`);
        const app = { client: new Client(options), seen: [] };
        await app.client.subscribe(topic, ({ data }) => app.seen.push(data)).ready;
        return app;
      },
      [options, topic],
    );
    const show = () => page.evaluate(() => document.dispatchEvent(new Event("visibilitychange")));
    const read = () => app.evaluate(({ client, seen }) => [client.state, ...seen]);

    await show();
    await admin.publish(topic, "alive");
    await until(read, ["connected", "alive"]);
    network.abandonStreams();
    await admin.publish(topic, "asleep");
    await show();
    if (transport === "websocket") {
      // The ping gets no answer, and the next attempt waits for the backoff.
      await until(read, ["reconnecting", "alive"]);
      await show();
    }
    await until(read, ["connected", "alive", "asleep"]);

    network.reset();
    await until(read, ["reconnecting", "alive", "asleep"]);
    await show();
    await until(read, ["connected", "alive", "asleep"]);
    await page.close();
  });
}
