// A plain `EventSource` in Chromium, without any code to reconnect, through an overload, a full limit and a drain.
/* global EventSource */
import assert from "node:assert/strict";
import { once } from "node:events";
import http from "node:http";
import { openPage } from "./apps.mjs";
import { check, eventually } from "./harness.mjs";
import { Network } from "./network.mjs";
import { ADMIN, LOGINS, Server } from "./server.mjs";

/** @typedef {{home: string, browser: import("playwright-core").Browser, site: {url: string}, Client: any}} Context */
/** @typedef {{events: unknown[], codes: string[], isSubscribed: boolean}} Seen */

/**
 * Runs in a page. Opens a stream for each URL, and records what it receives.
 * @param {string[]} urls
 */
function listen(urls) {
  globalThis.seen = urls.map((url) => {
    /** @type {Seen} */
    const seen = { events: [], codes: [], isSubscribed: false };
    const source = new EventSource(url);
    source.onmessage = ({ data }) => seen.events.push(JSON.parse(data).data);
    source.addEventListener("framegate", ({ data }) => {
      const { closing, code, subscribed } = JSON.parse(data);
      if (closing) seen.codes.push(code);
      if (subscribed) seen.isSubscribed = true;
    });
    return seen;
  });
}

/**
 * Starts a server, whose address for the page survives a restart.
 * @param {Context} context
 * @param {string} name
 * @param {string} settings
 */
async function start({ home, browser, site, Client }, name, settings) {
  const server = await new Server(`${home}/${name}`, `${LOGINS}\n${settings}`).start();
  const network = await Network.open(server);
  const page = await openPage(browser, site.url);
  /** @type {(assertion: (seen: Seen[]) => void) => Promise<void>} */
  const expect = (assertion) => eventually(async () => assertion(await page.evaluate(() => globalThis.seen)));
  return {
    server,
    network,
    expect,
    /** @type {(queries: string[]) => Promise<void>} */
    listen: (queries) =>
      page.evaluate(
        listen,
        queries.map((query) => `${network.url}/v1/sse?topic=news&${query}`),
      ),
    /** @type {(...events: number[]) => Promise<void>} */
    async publish(...events) {
      const backend = new Client({ url: server.url, token: ADMIN, transport: "sse" });
      for (const event of events) await backend.publish("news", event);
      backend.close();
    },
    /** @type {(expected: number[]) => Promise<void>} */
    expectEvents: (expected) => expect((seen) => seen.forEach(({ events }) => assert.deepEqual(events, expected))),
    async close() {
      await page.context().close();
      await server.kill();
    },
  };
}

/** @param {Context} context */
async function checkOverload(context) {
  // While this login service hangs, each starting stream keeps the only place for as long as it may.
  const service = http.createServer(async (_, response) => {
    await recovery;
    response.end(JSON.stringify({ sub: "ann", scope: "subscribe:topic:news" }));
  });
  const recovery = once(service, "recovered");
  await once(service.listen(0, "127.0.0.1").unref(), "listening");
  const settings = `
    [http]
    requests_max = 1
    request_timeout_ms = "2s"

    [auth.http]
    url = "http://127.0.0.1:${service.address().port}/"
    timeout_ms = "20s"`;
  const test = await start(context, "overload", settings);
  await test.listen([1, 2, 3, 4, 5].map((n) => `access_token=session-${n}`));
  await test.expect((seen) => {
    assert.ok(seen.every(({ codes }) => codes.length > 0));
    assert.ok(seen.some(({ codes }) => codes.includes("overloaded")));
  });
  await test.publish(1, 2);
  service.emit("recovered");
  await test.expectEvents([1, 2]);
  await test.publish(3);
  await test.expectEvents([1, 2, 3]);
  await test.close();
}

/** @param {Context} context */
async function checkFullLimit(context) {
  const test = await start(context, "full-limit", "[http]\nstreams_max = 1");
  const occupant = await fetch(`${test.server.url}/v1/sse?topic=other&access_token=${ADMIN}`);
  await test.publish(0);
  await test.listen([`access_token=${ADMIN}`]);
  await test.expect(([{ codes }]) => assert.equal(codes[0], "too_many_streams"));
  await test.publish(1, 2);
  // The position must survive further refusals.
  const refusals = test.network.streams;
  await test.expect(([{ codes }]) => assert.ok(codes.length > refusals));
  await occupant.body.cancel();
  await test.expectEvents([1, 2]);
  await test.publish(3);
  await test.expectEvents([1, 2, 3]);
  await test.close();
}

/** @param {Context} context */
async function checkDrain(context) {
  const test = await start(context, "drain", "");
  await test.listen([`access_token=${ADMIN}`]);
  await test.expect(([{ isSubscribed }]) => assert.ok(isSubscribed));
  await test.publish(1, 2);
  test.network.isRefusing = true;
  await test.server.kill("SIGTERM");
  await test.expect(([{ events, codes }]) => assert.deepEqual([events, codes], [[1, 2], ["draining"]]));
  await test.server.start();
  await test.publish(3);
  test.network.isRefusing = false;
  await test.expectEvents([1, 2, 3]);
  await test.close();
}

/** @param {Context} context */
export async function checkReconnects(context) {
  await check("Chromium: an EventSource gets every event after an overload", () => checkOverload(context));
  await check("Chromium: an EventSource gets every event after a full limit", () => checkFullLimit(context));
  await check("Chromium: an EventSource gets every event after a drain", () => checkDrain(context));
}
