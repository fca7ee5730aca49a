// The console on a cluster of two nodes, behind nginx with TLS, while the owner fails.
import assert from "node:assert/strict";
import fs from "node:fs";
import { Console } from "./browser.mjs";
import { Clients } from "./clients.mjs";
import { check, eventually } from "./harness.mjs";
import { assertLayout } from "./pages.mjs";
import { documented, Gateway, kill, launchProcess, startProxy } from "./processes.mjs";

const TOKEN = "cluster-token";

/** @type {(home: string) => Promise<{url: string, child: import("node:child_process").ChildProcess}>} */
async function startNats(home) {
  const args = ["-js", "-sd", `${home}/nats`, "-a", "127.0.0.1", "-p", "-1", "--ports_file_dir", home];
  const child = launchProcess(`${home}/nats.log`, process.env.NATS_SERVER, args);
  const file = () => fs.readdirSync(home).find((name) => name.endsWith(`_${child.pid}.ports`));
  return { child, url: await eventually(() => JSON.parse(fs.readFileSync(`${home}/${file()}`, "utf8")).nats[0]) };
}

/**
 * @param {import("playwright-core").Browser} browser
 * @param {string} home A folder that holds server.pem and server.key.
 * @param {string} proxies The manual's page on proxies.
 */
export async function checkCluster(browser, home, proxies) {
  const nats = await startNats(home);
  fs.writeFileSync(`${home}/admin.token`, TOKEN);
  const nodes = {};
  for (const name of ["g0", "g1"]) {
    const config = `
      storage = { backend = "jetstream", jetstream = { servers = ["${nats.url}"], replicas = 1 } }
      cluster = { node = "${name}", secret = "the secret of the console's cluster" }
      ${documented(home, proxies, "toml")}`;
    nodes[name] = new Gateway(`${home}/${name}`, config, ["cluster"]);
    await nodes[name].start();
    await eventually(async () => assert.ok((await fetch(`http://${nodes[name].addresses.http}/readyz`)).ok));
  }
  const { shards } = await (await fetch(`http://${nodes.g0.addresses.http}/clusterz`)).json();
  const [owner, standby] = shards[0].owner === "g0" ? ["g0", "g1"] : ["g1", "g0"];
  const proxy = await startProxy(home, proxies, nodes[standby].addresses);
  const ui = await Console.open(browser, `${proxy.origin}/broker`, { token: TOKEN });
  const clients = new Clients(ui.url, TOKEN, nodes[standby]);

  await check("through nginx and a standby, the console shows both nodes and changes the owner's objects", async () => {
    await ui.navigate("Cluster");
    await ui.expectRow("Nodes", { Node: owner, Shards: "1 (#0)" });
    await ui.expectRow("Nodes", { Node: standby, State: "standby" });
    await ui.expectRow("Redundancy", { Shard: "#0", Standbys: "1" });
    await assertLayout(ui, "cluster-of-two");
    await ui.navigate("Queues");
    await ui.act("New queue", { Name: "eu/orders" });
    await ui.act("Publish", { Payload: "before" });
    await ui.expectValue("Ready", "1");
    await ui.expectValue("Node", owner);
  });

  await check("an open dialog and its page survive a failover", async () => {
    await ui.begin("Publish", { Payload: "after" });
    await nodes[owner].kill();
    await ui.expectValue("Node", standby);
    await ui.submit();
    await ui.expectValue("Ready", "2");
    await ui.navigate("Cluster");
    await ui.expectRow("Nodes", { Node: standby, State: "degraded", Shards: "1 (#0)" });
    await ui.expectRow("Redundancy", { Shard: "#0", Standbys: "0" });
  });

  await check("a stale dialog is refused through a proxy that compresses", async () => {
    await ui.go("queues/eu%2Forders");
    await ui.begin("Purge");
    await clients.admin("DELETE", "queues/eu%2Forders");
    await clients.admin("POST", "queues", { name: "eu/orders" });
    await ui.expectRefusal(/has changed/);
  });

  await check("the console says so when the proxy has lost its server", async () => {
    await nodes[standby].kill();
    await ui.expectText("Disconnected.");
    await ui.close();
  });
  await Promise.all([nats.child, proxy.child].map(kill));
}
