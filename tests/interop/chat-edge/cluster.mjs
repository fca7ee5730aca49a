// A small cluster: one NATS server, an owner and an edge.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import fs from "node:fs";
import { eventually } from "./harness.mjs";
import { Server } from "./server.mjs";

async function startNats(home, binary) {
  fs.writeFileSync(`${home}/nats.conf`, `jetstream { store_dir: "${home}/nats", sync_interval: always }`);
  const nats = spawn(binary, ["--config", `${home}/nats.conf`, "--addr", "127.0.0.1", "--port", "-1"]);
  process.on("exit", () => nats.kill("SIGKILL"));
  let log = "";
  nats.stderr.on("data", (text) => (log += text));
  return eventually(() => /client connections on (\S+)\n/.exec(log)?.[1] ?? assert.fail(log));
}

async function startGateway(home, role, natsAddress, settings) {
  const configuration = `
    listeners.cluster.addr = "127.0.0.1:0"
    cluster = { node = "${role}", edge = ${role === "edge"}, secret_file = "${home}/cluster-secret" }
    storage = { backend = "jetstream", jetstream = { servers = ["nats://${natsAddress}"], replicas = 1 } }
    ${settings}`;
  const server = await new Server(`${home}/${role}`, configuration).start();
  await eventually(async () => assert.equal((await fetch(`${server.url}/readyz`)).status, 200));
  assert.equal((await (await fetch(`${server.url}/clusterz`)).json()).role, role);
  return server;
}

/** Returns both gateways once they are ready. Each has `settings`, and a folder in `home` that is named after its role. */
export async function startCluster(home, natsBinary, settings) {
  fs.writeFileSync(`${home}/cluster-secret`, randomUUID());
  const natsAddress = await startNats(home, natsBinary);
  const owner = await startGateway(home, "owner", natsAddress, settings);
  const edge = await startGateway(home, "edge", natsAddress, settings);
  return { owner, edge };
}
