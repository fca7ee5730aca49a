// Follows the webhook guide's recipe for a customer's delivery page, and uses that page in Chromium.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import http from "node:http";
import { check, eventually, WAIT_MS } from "./harness.mjs";
import { ADMIN, LOGINS, Server } from "./server.mjs";

const SETTINGS = `
  [protocols.cloudevents.webhooks]
  plain_http = true
  allow_addresses = ["127.0.0.1"]`;
const SCOPES = ["read:topic:tenants.#", ...["read", "write", "configure"].map((verb) => `${verb}:topic:attempts.#`)];
const MARKUP = "<b>no such order</b>";

/** Starts the example, and returns its URL. */
async function startExample(root, server, token) {
  const env = { FRAMEGATE_URL: server.url, FRAMEGATE_TOKEN: token, PORT: "0" };
  const child = spawn(process.execPath, [`${root}/docs/examples/deliveries.mjs`], { env, stdio: ["ignore", "pipe", 2] });
  process.on("exit", () => child.kill());
  const [line] = await once(child.stdout, "data");
  return String(line).match(/http:\S+/)[0];
}

export async function checkDeliveries({ home, root, browser, Client }) {
  await check("a customer sees its failed delivery after a restart, sends it again, and sees no other's", async () => {
    let isRepaired = false;
    const accepted = [];
    const receiver = http.createServer(async (request, response) => {
      if (request.method === "OPTIONS") return response.writeHead(200, { "webhook-allowed-origin": "*" }).end();
      const event = JSON.parse(Buffer.concat(await request.toArray()));
      if (isRepaired) accepted.push(`${request.url} ${event.data}`);
      response.writeHead(isRepaired ? 200 : 500).end(isRepaired ? "thanks" : `${MARKUP} at ${request.url}`);
    });
    await once(receiver.listen(0, "127.0.0.1"), "listening");
    const server = await new Server(`${home}/deliveries`, LOGINS + SETTINGS).start();
    const { token } = await server.admin("POST", "tokens", { name: "portal", scopes: SCOPES });
    for (const customer of ["acme", "globex"]) {
      const created = await fetch(`${server.url}/v1/subscriptions`, {
        method: "POST",
        headers: { authorization: `Bearer ${token}` },
        body: JSON.stringify({
          id: customer,
          config: { topic: `tenants.${customer}.#` },
          sink: `http://127.0.0.1:${receiver.address().port}/${customer}`,
          attemptTopic: `attempts.${customer}`,
          retry: { maxAttempts: 1 },
        }),
      });
      assert.equal(created.status, 201, await created.text());
      await new Client({ url: server.url, token: ADMIN }).publish(`tenants.${customer}.orders`, `${customer}'s order`);
    }
    await eventually(async () => {
      const { webhooks } = await server.admin("GET", "webhooks");
      assert.deepEqual(webhooks.map((webhook) => webhook.dead_letters), [1, 1]);
    });
    await server.kill();
    await server.start();

    const url = await startExample(root, server, token);
    const profile = await browser.newContext({ extraHTTPHeaders: { "x-customer": "acme" } });
    profile.setDefaultTimeout(WAIT_MS);
    const page = await profile.newPage();
    const rows = async () => {
      await page.goto(url);
      const all = await page.locator("tbody tr").all();
      return Promise.all(all.map(async (row) => (await row.getByRole("cell").allTextContents()).slice(2, 5)));
    };
    const failed = ["failed", "500", `${MARKUP} at /acme`];
    assert.deepEqual(await rows(), [failed]);

    isRepaired = true;
    await Promise.all([page.waitForEvent("load"), page.getByRole("button", { name: "Send again" }).click()]);
    await eventually(async () => assert.deepEqual(await rows(), [["delivered", "200", "thanks"], failed]));
    if (process.env.SCREENSHOTS) await page.screenshot({ path: `${process.env.SCREENSHOTS}/deliveries.png` });
    assert.deepEqual(accepted, ["/acme acme's order"]);
    assert.doesNotMatch(await page.content(), /globex/);
    for (const headers of [{}, { "x-customer": "acme/../attempts.globex" }]) {
      assert.equal((await fetch(url, { headers })).status, 403);
    }
    const { webhooks } = await server.admin("GET", "webhooks");
    assert.deepEqual(webhooks.map((webhook) => webhook.dead_letters), [0, 1]);
    await profile.close();
    receiver.close();
  });
}
