// Checks the routes through nginx, then the console and the browser policy in Chromium.
import assert from "node:assert/strict";
import { once } from "node:events";
import http from "node:http";
import { Console, launch } from "./browser.mjs";
import { finish } from "./checks.mjs";
import { Clients } from "./clients.mjs";
import { check } from "./harness.mjs";
import { checkRoutes } from "./routes.mjs";
import { documented, home, startFramegate, startNginx, token } from "./servers.mjs";
import { checkStuckConsumer, checkTasks } from "./tasks.mjs";

const addresses = await startFramegate("proxied", documented("toml"));
const proxy = await startNginx(addresses);
await checkRoutes(proxy);

const direct = await startFramegate(
  "direct",
  `[listeners.http.tls]\ncertificate_file = "${home}/server.pem"\nkey_file = "${home}/server.key"\n`,
);
const browser = await launch(["--host-resolver-rules=MAP other.test 127.0.0.1"]);

/** @param {Console} ui */
async function usePlayground(ui) {
  const feeds = [ui.card("Server-Sent Events"), ui.card("WebSocket")];
  await ui.go("playground");
  await ui.button("Start both").click();
  for (const feed of feeds) await ui.expectText(/^live$/, feed);
  await ui.button("Publish").click();
  for (const feed of feeds) await ui.expectText('{"hello":"world"}', feed);
}

// The URL lacks its final slash, which nginx adds.
const proxied = await Console.open(browser, `${proxy}/broker`, { token });
const clients = new Clients(proxied.url, token, { addresses });
await checkTasks(proxied, clients);
await check("the playground works under a path prefix", () => usePlayground(proxied));
await checkStuckConsumer(proxied, clients, 100);
await check("the manual works under a path prefix", async () => {
  await proxied.page.goto(`${proxy}/broker/console/manual`);
  await proxied.page.getByRole("searchbox").fill("web console");
  await proxied.link("Web console").click();
  await proxied.main
    .getByRole("img")
    .first()
    .evaluate((picture) => picture.decode());
  await proxied.page.getByRole("banner").getByRole("link", { name: "Console" }).click();
  const manual = await proxied.page
    .getByRole("link", { name: "Manual", exact: true })
    .evaluate((a) => a.href);
  assert.equal(manual, `${proxy}/broker/console/manual/`);
});
await check("the console requested nothing outside its prefix", () => proxied.close());

const anonymous = await Console.open(browser, `https://${direct.http}`);
const { page } = anonymous;

await check("the console works without a login over TLS with HTTP/2", async () => {
  assert.equal(
    await page.evaluate(() => performance.getEntriesByType("navigation")[0].nextHopProtocol),
    "h2",
  );
  await anonymous.navigate("Queues");
  await anonymous.act("New queue", { Name: "direct" });
  await usePlayground(anonymous);
  assert.deepEqual(anonymous.complaints, []);
});

await check("agent cards over TLS name the request's scheme and authority", async () => {
  const card = await page.evaluate(async () => (await fetch("/.well-known/agent-card.json")).json());
  assert.equal(card.url, `https://${direct.http}/a2a`);
});

await check("a page of another site cannot take a job from a server without credentials", async () => {
  const jobs = `http://${direct["bunqueue-http"]}/queues/q/jobs`;
  await fetch(jobs, { method: "POST", body: '{"data":7}' });
  const site = http
    .createServer((_, response) => {
      response.setHeader("content-type", "text/html");
      response.end(`<img src="${jobs}" referrerpolicy="no-referrer"><script>
      const source = new EventSource("https://${direct.http}/v1/sse?queue=q&ack=auto");
      source.onerror = source.onmessage = (event) => { document.body.id = event.type; };</script>`);
    })
    .listen(0, "127.0.0.1");
  await once(site, "listening");
  await page.goto(`http://other.test:${site.address().port}/`);
  assert.equal(await page.getAttribute("body[id]", "id"), "error");
  assert.equal((await page.goto(jobs.replace("127.0.0.1", "other.test"))).status(), 403);
  assert.equal((await (await fetch(jobs)).json()).job.data, 7);
});

await check("creating the first user ends anonymous access and logs the console in", async () => {
  await page.goto(anonymous.url);
  await anonymous.navigate("Users");
  await anonymous.act("New user", { Name: "first", Password: "secret", Scopes: "tag:administrator read:vhost:/" });
  await page.reload();
  await anonymous.expectText("read:vhost:/", anonymous.card("Scopes"));
  await page.getByRole("button", { name: "Log out" }).click();
  await anonymous.button("Log in").waitFor();
});

await check("an EventSource keeps reconnecting while nginx cannot reach the server", async () => {
  const url = `${await startNginx({ ...addresses, http: `unix:${home}/stopped:` })}/broker/v1/sse?topic=t`;
  assert.equal((await fetch(url, { headers: { accept: "text/event-stream" } })).status, 502);
  // The console's content security policy would block the request, so it comes from the proxy's error page.
  assert.equal((await page.goto(url)).status(), 502);
  const state = await page.evaluate((url) => {
    const source = new globalThis.EventSource(url);
    return new Promise((resolve) => {
      source.onopen = () => (source.onerror = () => resolve(source.readyState));
      source.onerror = () => resolve("not opened");
    });
  }, url);
  assert.equal(state, 0);
});

await browser.close();
finish();
