// The console of a web application, which has many topics, no queues, and its clients behind a proxy.
import assert from "node:assert/strict";
import { Console, DESKTOP } from "./browser.mjs";
import { MARKUP } from "./fixture.mjs";
import { check, eventually } from "./harness.mjs";
import { assertLayout, screenshot } from "./pages.mjs";

const ROOMS = Array.from({ length: 20 }, (_, n) => `rooms.${n}`);

/** @type {(browser: import("./browser.mjs").Browser, clients: import("./clients.mjs").Clients) => Promise<void>} */
export async function checkWebApp(browser, clients) {
  await clients.admin("PUT", "vhosts/chat", {});
  const ui = await Console.open(browser, clients.url, { token: clients.token });
  const publish = () => Promise.all(ROOMS.map((room) => clients.http("POST", `v1/topics/${room}/events?vhost=chat`, 1)));
  const headers = { authorization: `Bearer ${clients.token}`, "x-forwarded-for": "192.0.2.7" };
  const listen = (topic) => fetch(`${clients.url}/v1/sse?vhost=chat&topic=${topic}`, { headers });
  const streams = [await listen("rooms.0"), await listen("rooms.*")];

  await check("the fitted flow of 20 topics is within the window", async () => {
    await ui.go("flow?vhost=chat&max=50");
    await eventually(async () => {
      await publish();
      assert.equal(await ui.main.locator(".flow-node:is(.publisher, .topic)").count(), 21);
      const { y, height } = await ui.main.locator(".flow-extent").boundingBox();
      assert.ok(y + height <= DESKTOP.height, `the diagram ends at ${y + height} px`);
    });
    await screenshot(ui, "flow-tall");
  });

  await check("the overview shows topics and subscribers, and no empty panel", async () => {
    await ui.go("overview?vhost=chat");
    await ui.expectValue("Topics", "20");
    await ui.expectValue("Subscribers", "2");
    await ui.expectRow("Busiest topics", { Subscribers: "1" });
    await ui.loaded();
    assert.doesNotMatch(await ui.main.innerText(), /Ready|Unacked|Backlog|Deepest queues/);
    await assertLayout(ui, "overview-topics");
  });

  await check("the overview shows the backlog once there is a queue", async () => {
    await clients.admin("POST", "queues?vhost=chat", { name: "mails" });
    await clients.http("POST", "v1/queues/mails/events?vhost=chat", 1);
    await ui.expectRow("Deepest queues", { Queue: "mails" });
    await ui.card("Backlog").waitFor();
    await assertLayout(ui, "overview-mixed");
  });

  await check("a client behind a proxy is named without a port", async () => {
    await ui.go("connections?vhost=chat");
    await ui.link("192.0.2.7").first().click();
    await ui.expectValue("Peer", "192.0.2.7");
  });

  await check("the snippet of the JavaScript client receives what it publishes", async () => {
    await ui.go("playground?vhost=chat");
    await ui.fill({ Topic: "snippet", "Data (JSON or text)": 'a "quote"' });
    await ui.button("JavaScript client").click();
    const code = await ui.card("Client snippets").locator("pre", { hasText: "new Client" }).innerText();
    const body = code.replace("YOUR_TOKEN", clients.token);
    await ui.page.route("**/snippet.js", (route) => route.fulfill({ contentType: "text/javascript", body }));
    await Promise.all([
      ui.page.waitForEvent("console", (message) => message.text() === 'a "quote"'),
      ui.page.evaluate((url) => import(url), `${clients.url}/snippet.js`),
    ]);
    assert.equal((await clients.admin("GET", "topics/snippet?vhost=chat")).events, 1);
  });

  await check("a reply's warnings are shown as text until they are dismissed", async () => {
    await ui.page.route(/\/events/, (route) => route.fulfill({ json: { warnings: ["first", MARKUP] } }));
    await ui.button("Publish").click();
    const warnings = ui.page.getByRole("group", { name: "Warnings" });
    await ui.expectText(`Warning: ${MARKUP}`, warnings);
    await assertLayout(ui, "warnings");
    await ui.page.getByRole("button", { name: "Dismiss the warnings" }).click();
    await warnings.waitFor({ state: "detached" });
  });

  await check("the web application's pages caused no error", () => ui.close());
  await Promise.all(streams.map((stream) => stream.body.cancel()));
  await clients.admin("DELETE", "vhosts/chat");
}
