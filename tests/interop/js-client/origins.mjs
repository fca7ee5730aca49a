// Which pages may use a server with `--allow-anonymous`. Chromium resolves every name under .test to loopback.
/* global document, EventSource */
import assert from "node:assert/strict";
import { openPage } from "./apps.mjs";
import { check } from "./harness.mjs";
import { Server } from "./server.mjs";

/**
 * Runs in a page. Publishes in each way that a page can, and returns the ways in which it could read.
 * @param {[string, string]} arguments The server's URL, and a topic that has an event.
 * @returns {Promise<string[]>}
 */
async function useServer([url, topic]) {
  const events = `${url}/v1/topics/${topic}/events`;
  /** @type {(url: string, options?: RequestInit) => Promise<boolean>} */
  const succeeds = (url, options) =>
    fetch(url, options).then(
      ({ ok }) => ok,
      () => false,
    );
  await succeeds(events, { method: "POST", body: '"JSON"', headers: { "content-type": "application/json" } });
  await succeeds(events, { method: "POST", body: "no CORS", mode: "no-cors" });
  await new Promise((resolve) => {
    document.body.innerHTML = `<iframe name="result"></iframe>
      <form method="post" enctype="text/plain" target="result" action="${events}"><input name="form"></form>`;
    document.querySelector("iframe").onload = resolve;
    document.querySelector("form").submit();
  });
  const reads = {
    history: await succeeds(`${url}/v1/topics/${topic}/history`),
    sse: await new Promise((resolve) => {
      const source = new EventSource(`${url}/v1/sse?topic=${topic}&from=earliest`);
      source.onopen = source.onerror = ({ type }) => (source.close(), resolve(type === "open"));
    }),
    websocket: await new Promise((resolve) => {
      const socket = new WebSocket(`${url.replace("http", "ws")}/v1/ws`);
      const event = { specversion: "1.0", id: "1", source: "/", type: "t", data: "WebSocket" };
      socket.onopen = () => socket.send(JSON.stringify({ op: "publish", id: 1, topic, event }));
      socket.onmessage = ({ data }) => JSON.parse(data).id === 1 && resolve(true);
      socket.onclose = () => resolve(false);
    }),
  };
  return Object.keys(reads).filter((way) => reads[way]);
}

/** @param {{home: string, browser: import("playwright-core").Browser, site: {url: string}, Client: any}} context */
export async function checkOrigins({ home, browser, site, Client }) {
  /** @type {(url: string, host: string) => string} */
  const onHost = (url, host) => url.replace("127.0.0.1", host);
  const settings = `http.allowed_origins = ["${onHost(site.url, "listed.test")}"]`;
  const server = await new Server(`${home}/anonymous`, settings, ["--allow-anonymous"]).start();
  const backend = new Client({ url: server.url, transport: "sse" });
  const rebound = onHost(server.url, "other.test");
  const allowed = { reads: ["history", "sse", "websocket"], published: 4 };
  const refused = { reads: [], published: 0 };
  for (const [topic, pageUrl, serverUrl, expected] of [
    ["listed", onHost(site.url, "listed.test"), server.url, allowed],
    ["loopback", site.url, server.url, allowed],
    ["foreign", onHost(site.url, "other.test"), server.url, refused],
    // After DNS rebinding, a foreign page has the origin under which it calls the server.
    ["rebound", `${rebound}/v1/client.js`, rebound, refused],
  ]) {
    const outcome = expected === allowed ? "reads and publishes" : "can neither read nor publish";
    await check(`Chromium: with --allow-anonymous, a ${topic} page ${outcome}`, async () => {
      await backend.publish(topic, "secret");
      const page = await openPage(browser, pageUrl);
      const reads = await page.evaluate(useServer, [serverUrl, topic]);
      await page.context().close();
      const { events } = await backend.history(topic);
      assert.deepEqual({ reads, published: events.length - 1 }, expected);
    });
  }
  backend.close();
  await server.kill();
}
