// Runs the checks with each server library, against one server and in one page.
import { randomBytes, randomUUID } from "node:crypto";
import fs from "node:fs";
import { LIBRARIES } from "./backends.mjs";
import { launch } from "./browser.mjs";
import { checkChannels, checkClient } from "./channels.mjs";
import { check, finish } from "./checks.mjs";
import { Client } from "./client.mjs";
import { checkEcho } from "./echo.mjs";
import { Server } from "./server.mjs";
import { Site } from "./site.mjs";

const home = `${process.argv[2]}/server`;
const site = await new Site().start();
const configuration = `
  [listeners.pusher]
  addr = "127.0.0.1:0"

  [[protocols.pusher.apps]]
  id = "1"
  key = "app-key"
  secret = "app-secret"
  client_events = true
  webhooks = [{ url = "${site.url}/webhook" }]`;
const [browser] = await Promise.all([launch(), new Server(home, configuration).start()]);
const [host, port] = JSON.parse(fs.readFileSync(`${home}/ports`, "utf8")).pusher.split(":");
const app = {
  appId: "1",
  key: "app-key",
  secret: "app-secret",
  host,
  port: Number(port),
  encryptionMasterKeyBase64: randomBytes(32).toString("base64"),
};
const page = await browser.newPage();
await page.goto(site.url);

/** Passes `scenario` a function that connects a user, and a name that no other scenario uses. */
async function withClients(scenario) {
  const clients = [];
  const connect = async (user, options) => {
    const client = await Client.open(page, app, user, options);
    clients.push(client);
    return client;
  };
  try {
    await scenario(connect, randomUUID());
  } finally {
    await Promise.all(clients.map((client) => client.close()));
  }
}

const contexts = {};
for (const [language, library] of Object.entries(LIBRARIES)) {
  const backend = library(app);
  contexts[language] = {
    site,
    backend,
    impostor: library({ ...app, secret: "wrong" }),
    check(name, scenario) {
      site.backend = backend;
      return check(`${language}: ${name}`, () => withClients(scenario));
    },
  };
}
if (!contexts.php) console.log("The PHP library is not installed: it needs Composer and PHP's curl extension.");

for (const context of Object.values(contexts)) await checkChannels(context);
await checkClient(contexts.node);
for (const options of [{ broadcaster: "reverb" }, { broadcaster: "pusher", cluster: "mt1" }]) {
  await checkEcho(contexts.php ?? contexts.node, options);
}
await browser.close();
finish();
