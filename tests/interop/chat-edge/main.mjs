// Runs the chat recipe with its pages on an edge and its backend on the owner, so that leaves, bans and removals cross the link.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import fs from "node:fs";
import { launch } from "./browser.mjs";
import { finish } from "./checks.mjs";
import { startCluster } from "./cluster.mjs";
import { check, WAIT_MS } from "./harness.mjs";
import { followChat, Guide, Reader } from "./tutorial.mjs";

const [home, root, natsBinary] = process.argv.slice(2);
const guide = new Guide(root, "recipes");
const recipeSettings = guide.blocks.find(({ language }) => language === "toml").code;
const settings = `
  [auth.jwt]
  issuer = "reports"
  audience = "framegate"
  keys = [{ algorithm = "HS256", secret_file = "${home}/reports-data/secret" }]

  ${recipeSettings}`;

fs.mkdirSync(`${home}/reports-data`);
fs.writeFileSync(`${home}/reports-data/secret`, randomUUID());
const browser = await launch();

await check("recipe: chat through an edge gateway", async () => {
  const { owner, edge } = await startCluster(home, natsBinary, settings);
  const reader = new Reader(home, await browser.newContext());
  reader.profile.setDefaultTimeout(WAIT_MS);
  reader.prelude = `export FRAMEGATE_URL=${owner.url}\n`;
  await followChat(guide, reader, `${edge.url}/`);
  assert.deepEqual(reader.errors, []);
});
await browser.close();
finish();
