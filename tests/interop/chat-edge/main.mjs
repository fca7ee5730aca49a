// Runs the chat recipe with its pages on an edge and its backend on the owner, so that leaves, bans and removals cross the link.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import fs from "node:fs";
import { launch } from "./browser.mjs";
import { finish } from "./checks.mjs";
import { check, eventually, WAIT_MS } from "./harness.mjs";
import { Server } from "./server.mjs";
import { followChat, Guide, Reader } from "./tutorial.mjs";

const [home, root, natsBinary] = process.argv.slice(2);
const guide = new Guide(root, "recipes");
const recipeSettings = guide.blocks.find(({ language }) => language === "toml").code;

async function startNats() {
  fs.writeFileSync(`${home}/nats.conf`, `jetstream { store_dir: "${home}/nats", sync_interval: always }`);
  const nats = spawn(natsBinary, ["--config", `${home}/nats.conf`, "--addr", "127.0.0.1", "--port", "-1"]);
  process.on("exit", () => nats.kill("SIGKILL"));
  let log = "";
  nats.stderr.on("data", (text) => (log += text));
  return eventually(() => /client connections on (\S+)\n/.exec(log)?.[1] ?? assert.fail(log));
}

async function startGateway(role, natsAddress) {
  const configuration = `
    listeners.cluster.addr = "127.0.0.1:0"
    cluster = { node = "${role}", edge = ${role === "edge"}, secret_file = "${home}/cluster-secret" }
    storage = { backend = "jetstream", jetstream = { servers = ["nats://${natsAddress}"], replicas = 1 } }

    [auth.jwt]
    issuer = "reports"
    audience = "framegate"
    keys = [{ algorithm = "HS256", secret_file = "${home}/reports-data/secret" }]

    ${recipeSettings}`;
  const { url } = await new Server(`${home}/${role}`, configuration).start();
  await eventually(async () => assert.equal((await fetch(`${url}/readyz`)).status, 200));
  assert.equal((await (await fetch(`${url}/clusterz`)).json()).role, role);
  return url;
}

fs.mkdirSync(`${home}/reports-data`);
for (const file of ["cluster-secret", "reports-data/secret"]) fs.writeFileSync(`${home}/${file}`, randomUUID());
const [natsAddress, browser] = await Promise.all([startNats(), launch()]);

await check("recipe: chat through an edge gateway", async () => {
  const ownerUrl = await startGateway("owner", natsAddress);
  const edgeUrl = await startGateway("edge", natsAddress);
  const reader = new Reader(home, await browser.newContext());
  reader.profile.setDefaultTimeout(WAIT_MS);
  reader.prelude = `export FRAMEGATE_URL=${ownerUrl}\n`;
  await followChat(guide, reader, `${edgeUrl}/`);
  assert.deepEqual(reader.errors, []);
});
await browser.close();
finish();
