// Times the JavaScript client, beside nats.js with JetStream. tests/bench/README.md has the method.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import fs from "node:fs";
import os from "node:os";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";
import { jetstream, jetstreamManager } from "@nats-io/jetstream";
import { connect } from "@nats-io/transport-node";

const TOPIC = "bench";
const LISTENERS = ["http", "amqp", "messagex", "bunqueue", "bunqueue-http", "eventmesh", "eventmesh-http"];
const WAIT_MS = 60_000;
/** With it, an event's data has 256 bytes of JSON, give or take the digits of its number. */
const PADDING = "x".repeat(236);

/** @typedef {{n: number, pad: string}} Data */
/**
 * @typedef {object} Driver
 * @property {(data: Data) => Promise<number>} publish Resolves with the event's position, from 0.
 * @property {(handler: (data: Data) => void, concurrency?: number) => unknown} consume
 * @property {(handler: (data: Data) => void) => unknown} subscribe
 * @property {() => Promise<number>} countUnsettled
 * @property {() => unknown} close
 */

/**
 * Each workload has its share of `--count`, and either publishes or reads.
 * @type {{name: string, share: number, atOnce?: number, read?: (driver: Driver, handler: (data: Data) => void) => unknown,
 *   isSettled?: boolean, ratioMax?: number, rateMin?: number}[]}
 */
const WORKLOADS = [
  { name: "publish_1", share: 0.03, atOnce: 1 },
  { name: "publish_100", share: 0.5, atOnce: 100, ratioMax: 2 },
  { name: "consume_defaults", share: 1, read: (driver, on) => driver.consume(on), isSettled: true, rateMin: 50_000 },
  { name: "consume_100", share: 1, read: (driver, on) => driver.consume(on, 100), isSettled: true, ratioMax: 1.5 },
  { name: "subscribe", share: 1, read: (driver, on) => driver.subscribe(on) },
];

const { values: options, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    peer: { type: "string" },
    only: { type: "string", default: "" },
    count: { type: "string", default: "100000" },
    runs: { type: "string", default: "3" },
    transport: { type: "string", default: "websocket" },
  },
});
assert.ok([undefined, "nats"].includes(options.peer), `invalid --peer ${options.peer}: expected nats`);
assert.ok(options.count >= 1000 && options.runs >= 1, "expected a --count of at least 1000, and at least one run");
const [binary, bundle] = positionals.map((file) => path.resolve(file));
const { Client } = await import(`data:text/javascript,${encodeURIComponent(fs.readFileSync(bundle, "utf8"))}`);

/**
 * Repeats `attempt` until it returns something.
 * @template T
 * @param {() => T | Promise<T>} attempt
 */
async function until(attempt) {
  for (const deadline = Date.now() + WAIT_MS; Date.now() < deadline; await sleep(2)) {
    const result = await attempt();
    if (result) return result;
  }
  assert.fail(`timed out: ${attempt}`);
}

/** @param {string} home @param {string} suffix */
function readPorts(home, suffix) {
  const name = fs.readdirSync(home).find((name) => name.endsWith(suffix));
  const text = name && fs.readFileSync(`${home}/${name}`, "utf8");
  return text && JSON.parse(text);
}

/** @type {Record<string, {command: string[], open: (home: string) => Promise<Driver>}>} */
const SERVERS = {
  framegate: {
    command: [binary, "--data-dir", "data", "--ports-file", "ports", ...LISTENERS.map((name) => `--listen=${name}=127.0.0.1:0`)],
    async open(home) {
      const url = `http://${(await until(() => readPorts(home, "ports"))).http}`;
      const client = new Client({ url, transport: options.transport, onError: assert.ifError });
      const source = { topic: TOPIC, group: "g", from: "earliest" };
      return {
        publish: async (data) => (await client.publish(TOPIC, data)).offset,
        consume: (handler, concurrency) => client.consume(source, ({ data }) => handler(data), { concurrency }),
        subscribe: (handler) => client.subscribe(TOPIC, ({ data }) => handler(data), { from: "earliest" }),
        countUnsettled: async () => (await (await fetch(`${url}/admin/v1/topics/${TOPIC}/groups/g`)).json()).lag,
        close: () => client.close(),
      };
    },
  },
  nats: {
    command: [process.env.NATS_SERVER, "-js", "-sd", "data", "-a", "127.0.0.1", "-p", "-1", "--ports_file_dir", "."],
    async open(home) {
      const connection = await connect({ servers: (await until(() => readPorts(home, ".ports"))).nats[0] });
      const manager = await jetstreamManager(connection);
      await manager.streams.add({ name: TOPIC, subjects: [TOPIC], storage: "file" });
      const stream = jetstream(connection);
      return {
        publish: async (data) => (await stream.publish(TOPIC, JSON.stringify(data))).seq - 1,
        async consume(handler, concurrency) {
          await manager.consumers.add(TOPIC, { durable_name: "g", ack_policy: "explicit" });
          const callback = (message) => {
            handler(message.json());
            message.ack();
          };
          await (await stream.consumers.get(TOPIC, "g")).consume({ callback, max_messages: concurrency });
        },
        subscribe: async (handler) =>
          (await stream.consumers.get(TOPIC)).consume({ callback: (message) => handler(message.json()) }),
        countUnsettled: async () => (await manager.consumers.info(TOPIC, "g")).num_ack_pending,
        close: () => connection.close(),
      };
    },
  },
};

/**
 * Publishes in rounds of `atOnce` calls, each of which must get the next position.
 * @param {Driver} driver @param {number} count @param {number} atOnce
 */
async function publish(driver, count, atOnce) {
  for (let start = 0; start < count; start += atOnce) {
    const numbers = Array.from({ length: Math.min(atOnce, count - start) }, (_, n) => start + n);
    const positions = await Promise.all(numbers.map((n) => driver.publish({ n, pad: PADDING })));
    assert.ok(positions.every((position, n) => position === start + n));
  }
}

/**
 * Returns the events per second, and the client's CPU time per event in microseconds.
 * @param {string} server @param {(typeof WORKLOADS)[number]} workload @param {number} count
 */
async function measure(server, { atOnce, read, isSettled }, count) {
  const home = fs.mkdtempSync(`${os.tmpdir()}/bench-javascript-`);
  const [program, ...args] = SERVERS[server].command;
  const child = spawn(program, args, { cwd: home, stdio: "ignore" });
  const stop = () => {
    child.kill("SIGKILL");
    fs.rmSync(home, { recursive: true, force: true, maxRetries: 5 });
  };
  process.on("exit", stop);
  const driver = await SERVERS[server].open(home);
  if (read) await publish(driver, count, 1000);
  const cpuBefore = process.cpuUsage();
  const startedAt = performance.now();
  if (read) {
    let next = 0;
    await new Promise((resolve, reject) => {
      setTimeout(() => reject(new Error(`only ${next} events arrived`)), WAIT_MS).unref();
      read(driver, ({ n }) => {
        if (n !== next++) reject(new Error(`got event ${n} instead of ${next - 1}`));
        if (next === count) resolve();
      });
    });
    if (isSettled) await until(async () => (await driver.countUnsettled()) === 0);
  } else await publish(driver, count, atOnce);
  const rate = (count * 1000) / (performance.now() - startedAt);
  const { user, system } = process.cpuUsage(cpuBefore);
  await driver.close();
  process.off("exit", stop);
  stop();
  await once(child, "exit");
  return { rate, cpu: (user + system) / count };
}

/** @param {number[]} values */
const median = (values) => values.toSorted((a, b) => a - b)[values.length >> 1];

for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));
const servers = ["framegate", ...(options.peer ? [options.peer] : [])];
for (const workload of WORKLOADS.filter(({ name }) => new RegExp(options.only).test(name))) {
  const count = Math.round(options.count * workload.share);
  const path = `javascript_${workload.name}`;
  const runs = servers.map(() => []);
  // This lets the engine compile the clients.
  for (const server of servers) await measure(server, workload, Math.round(count / 5));
  for (let run = 0; run < options.runs; run++) {
    for (const [index, server] of servers.entries()) runs[index].push(await measure(server, workload, count));
  }
  const [rate, peerRate] = servers.map((server, index) => {
    const rates = runs[index].map(({ rate }) => Math.round(rate));
    const cpu = +median(runs[index].map(({ cpu }) => cpu)).toFixed(1);
    console.log(JSON.stringify({ path, server, rate_per_second: median(rates), rates, client_cpu_us_per_message: cpu }));
    return median(rates);
  });
  const { ratioMax, rateMin } = workload;
  const ratio = peerRate && +(peerRate / rate).toFixed(2);
  const met = rateMin ? rate >= rateMin : ratioMax && ratio && ratio <= ratioMax;
  console.log(JSON.stringify({ path, time_ratio: ratio, ratio_at_most: ratioMax, rate_at_least: rateMin, met }));
}
