// Runs the checks with each server library, in one page: against a single server, and through an edge of a cluster.
import { randomBytes, randomUUID } from "node:crypto";
import fs from "node:fs";
import { LIBRARIES } from "./backends.mjs";
import { launch } from "./browser.mjs";
import { checkChannels, checkClient } from "./channels.mjs";
import { check, finish } from "./checks.mjs";
import { Client } from "./client.mjs";
import { startCluster } from "./cluster.mjs";
import { checkEcho } from "./echo.mjs";
import { Server } from "./server.mjs";
import { Site } from "./site.mjs";

const [home, natsBinary] = process.argv.slice(2);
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
const [browser] = await Promise.all([
  launch(),
  new Server(`${home}/single`, configuration).start(),
  startCluster(home, natsBinary, configuration),
]);
const page = await browser.newPage();
await page.goto(site.url);

const encryptionMasterKeyBase64 = randomBytes(32).toString("base64");
// The app's settings, with the address of each server.
const [single, owner, edge] = ["single", "owner", "edge"].map((server) => {
  const [host, port] = JSON.parse(fs.readFileSync(`${home}/${server}/ports`, "utf8")).pusher.split(":");
  return { appId: "1", key: "app-key", secret: "app-secret", host, port: Number(port), encryptionMasterKeyBase64 };
});

/** Passes `scenario` a function that connects a user to each of `apps` in turn, and a name that no other scenario uses. */
async function withClients(apps, scenario) {
  const clients = [];
  let turn = 0;
  const connect = async (user, options) => {
    const client = await Client.open(page, apps[turn++ % apps.length], user, options);
    clients.push(client);
    return client;
  };
  try {
    await scenario(connect, randomUUID());
  } finally {
    await Promise.all(clients.map((client) => client.close()));
  }
}

async function checkAll(title, libraries, backendApp, clientApps) {
  const contexts = {};
  for (const [language, library] of Object.entries(libraries)) {
    const backend = library(backendApp);
    contexts[language] = {
      site,
      backend,
      impostor: library({ ...backendApp, secret: "wrong" }),
      check(name, scenario) {
        site.backend = backend;
        return check(`${title}, ${language}: ${name}`, () => withClients(clientApps, scenario));
      },
    };
  }
  for (const context of Object.values(contexts)) await checkChannels(context);
  await checkClient(contexts.node);
  for (const options of [{ broadcaster: "reverb" }, { broadcaster: "pusher", cluster: "mt1" }]) {
    await checkEcho(contexts.php ?? contexts.node, options);
  }
}

if (!LIBRARIES.php) console.log("The PHP library is not installed: it needs Composer and PHP's curl extension.");
await checkAll("single server", LIBRARIES, single, [single]);
await checkAll("edge", LIBRARIES, edge, [edge]);
// A scenario's clients are on different gateways here, so members, client events and terminations cross the link.
await checkAll("edge and owner", { node: LIBRARIES.node }, owner, [edge, owner]);
await browser.close();
finish();
