// Checks the routes through nginx, then the console and the browser policy in Chromium.
import assert from "node:assert/strict";
import { once } from "node:events";
import http from "node:http";
import { chromium } from "playwright-core";
import { check, finish } from "./checks.mjs";
import { checkRoutes } from "./routes.mjs";
import { documented, home, startFramegate, startNginx, token } from "./servers.mjs";

const proxy = await startNginx(await startFramegate("proxied", documented("toml")));
await checkRoutes(proxy);

const direct = await startFramegate("direct",
  `[listeners.http.tls]\ncertificate_file = "${home}/server.pem"\nkey_file = "${home}/server.key"\n`);
const browser = await chromium.launch({
  executablePath: "/usr/bin/chromium",
  args: ["--no-sandbox", "--disable-gpu", "--no-proxy-server", "--host-resolver-rules=MAP other.test 127.0.0.1"],
});
const page = await browser.newPage({ ignoreHTTPSErrors: true, viewport: { width: 1280, height: 1100 } });

// Uses the admin API, SSE, WebSocket and publishing from the open console.
async function useConsole(name) {
  await page.waitForSelector("#server-state[data-state=live]");
  await page.fill("#bind-queue", name);
  await page.click("#bind-create");
  await page.waitForSelector(`#queues tr[data-name=${name}]`);
  await page.click("#subscribe-start");
  for (const feed of ["sse", "ws"]) await page.waitForSelector(`#${feed}-state[data-state=live]`);
  await page.click("#publish-send");
  for (const feed of ["sse", "ws"]) assert.equal(await page.textContent(`#${feed}-events .data`), '{"hello":"world"}');
  if (process.env.SCREENSHOTS) await page.screenshot({ path: `${process.env.SCREENSHOTS}/${name}.png` });
}

await check("the console works under a path prefix", async () => {
  const requested = [];
  page.on("request", (request) => requested.push(request.url()));
  await page.goto(`${proxy}/broker`);
  await page.fill("#token", token);
  await page.click("#token-save");
  await useConsole("proxied");
  assert.deepEqual(requested.filter((url) => !url.startsWith(`${proxy}/broker`)), []);
});

await check("the console works over TLS with HTTP/2", async () => {
  await page.goto(`https://${direct.http}/`);
  assert.equal(await page.evaluate(() => performance.getEntriesByType("navigation")[0].nextHopProtocol), "h2");
  await useConsole("direct");
});

await check("agent cards over TLS name the request's scheme and authority", async () => {
  const card = await page.evaluate(async () => (await fetch("/.well-known/agent-card.json")).json());
  assert.equal(card.url, `https://${direct.http}/a2a`);
});

await check("a page of another site cannot take a job from a server without credentials", async () => {
  const jobs = `http://${direct["bunqueue-http"]}/queues/q/jobs`;
  await fetch(jobs, { method: "POST", body: '{"data":7}' });
  const site = http.createServer((_, response) => {
    response.setHeader("content-type", "text/html");
    response.end(`<img src="${jobs}" referrerpolicy="no-referrer"><script>
      const source = new EventSource("https://${direct.http}/v1/sse?queue=q");
      source.onerror = source.onmessage = (event) => { document.body.id = event.type; };</script>`);
  }).listen(0, "127.0.0.1");
  await once(site, "listening");
  await page.goto(`http://other.test:${site.address().port}/`);
  assert.equal(await page.getAttribute("body[id]", "id"), "error");
  assert.equal((await page.goto(jobs.replace("127.0.0.1", "other.test"))).status(), 403);
  assert.equal((await (await fetch(jobs)).json()).job.data, 7);
});

await browser.close();
finish();
