// Checks MQTT.js with both protocol versions: in Node.js over TCP, TLS and WebSocket, and in Chromium.
import assert from "node:assert/strict";
import { once } from "node:events";
import fs from "node:fs";
import http from "node:http";
import mqtt from "mqtt";
import { launch } from "./browser.mjs";
import { check, finish } from "./checks.mjs";

const ports = JSON.parse(process.argv[2]);
const pem = (name) => fs.readFileSync(`${process.argv[3]}/${name}`);
const LOGIN = { username: "ann", password: "secret" };
const WEBSOCKET = `ws://127.0.0.1:${ports.http}/mqtt`;
const TRANSPORTS = {
  tcp: [`mqtt://127.0.0.1:${ports.mqtt}`, LOGIN],
  tls: [`mqtts://localhost:${ports.mqtts}`, { ca: pem("ca.pem"), cert: pem("device.pem"), key: pem("device.key") }],
  websocket: [WEBSOCKET, LOGIN],
};
const CHECK_SECONDS = 120;

/** Runs a scenario and returns what it has received. A page gets the source, so this uses no other binding. */
async function play([scenario, url, options]) {
  const topic = `devices/${crypto.randomUUID()}`;
  const clients = [];
  const connect = async (more = {}) => {
    const client = globalThis.mqtt.connect(url, { ...options, reconnectPeriod: 0, ...more });
    const packets = [];
    let wake = () => {};
    client.on("message", (_topic, _payload, packet) => (packets.push(packet), wake()));
    const packet = async () => {
      if (packets.length === 0) await new Promise((resolve) => (wake = resolve));
      return packets.shift();
    };
    const next = async () => {
      const { payload, qos, retain } = await packet();
      return `${payload} qos=${qos}${retain ? " retained" : ""}`;
    };
    clients.push(client);
    const connack = await new Promise((resolve, reject) => client.once("connect", resolve).on("error", reject));
    return { client, connack, packet, next };
  };
  const { client, packet, next } = await connect();

  const scenarios = {
    async qos() {
      await client.subscribeAsync(`${topic}/+`, { qos: 2 });
      const received = [];
      for (const qos of [0, 1, 2]) {
        await client.publishAsync(`${topic}/${qos}`, "m", { qos });
        received.push(await next());
      }
      return received;
    },
    async large() {
      const payload = "0123456789".repeat(30_000);
      await client.subscribeAsync(topic, { qos: 1 });
      await client.publishAsync(topic, payload, { qos: 1 });
      return String((await packet()).payload) === payload;
    },
    async retained() {
      await client.publishAsync(`${topic}/a`, "kept", { qos: 1, retain: true });
      await client.subscribeAsync(`${topic}/#`, { qos: 1 });
      return next();
    },
    async will() {
      await client.subscribeAsync(topic, { qos: 1 });
      (await connect({ will: { topic, payload: "lost", qos: 1 } })).client.end(true);
      return next();
    },
    async session() {
      const persistent = { clientId: topic, clean: false, properties: { sessionExpiryInterval: 600 } };
      const first = await connect(persistent);
      await first.client.subscribeAsync(topic, { qos: 2 });
      await first.client.endAsync();
      await client.publishAsync(topic, "missed", { qos: 2 });
      const second = await connect(persistent);
      return [first.connack.sessionPresent, second.connack.sessionPresent, await second.next()];
    },
    async shared() {
      const members = [await connect(), await connect()];
      for (const member of members) await member.client.subscribeAsync(`$share/g/${topic}`, { qos: 1 });
      for (const payload of "ab") await client.publishAsync(topic, payload, { qos: 1 });
      return (await Promise.all(members.map((member) => member.next()))).sort();
    },
    async request() {
      const responder = await connect({ autoAssignTopicAlias: true, properties: { topicAliasMaximum: 4 } });
      await responder.client.subscribeAsync(topic, { qos: 1 });
      await client.subscribeAsync(`${topic}/reply`, { qos: 1 });
      const replies = [];
      // The second round uses the topic aliases that the first has set.
      for (const id of "12") {
        const properties = { responseTopic: `${topic}/reply`, correlationData: id };
        await client.publishAsync(topic, "ping", { qos: 1, properties });
        const { responseTopic, correlationData, topicAlias } = (await responder.packet()).properties;
        await responder.client.publishAsync(responseTopic, "pong", { qos: 1, properties: { correlationData } });
        const reply = await packet();
        replies.push(`${reply.payload} ${reply.properties.correlationData} alias=${topicAlias}`);
      }
      return replies;
    },
  };
  try {
    return await scenarios[scenario]();
  } finally {
    for (const each of clients) each.end(true);
  }
}

const EXPECTED = {
  qos: ["m qos=0", "m qos=1", "m qos=2"],
  large: true,
  retained: "kept qos=1 retained",
  will: "lost qos=1",
  session: [false, true, "missed qos=2"],
  shared: ["a qos=1", "b qos=1"],
  request: ["pong 1 alias=1", "pong 2 alias=1"],
};

async function checkAll(name, run, url, options) {
  for (const protocolVersion of [4, 5]) {
    for (const [scenario, expected] of Object.entries(EXPECTED)) {
      if (scenario === "request" && protocolVersion === 4) continue;
      const verify = async () => assert.deepEqual(await run([scenario, url, { ...options, protocolVersion }]), expected);
      await check(`MQTT.js ${name}, level ${protocolVersion}: ${scenario}`, verify, CHECK_SECONDS);
    }
  }
}

globalThis.mqtt = mqtt;
for (const [name, [url, options]] of Object.entries(TRANSPORTS)) await checkAll(name, play, url, options);

const site = http.createServer((_request, response) => response.end()).listen(0, "127.0.0.1");
await once(site, "listening");
const browser = await launch(["--host-resolver-rules=MAP *.test 127.0.0.1"]);
const openPage = async (host) => {
  const page = await browser.newPage();
  await page.goto(`http://${host}:${site.address().port}/`);
  await page.addScriptTag({ path: "node_modules/mqtt/dist/mqtt.min.js" });
  return page;
};
const page = await openPage("127.0.0.1");
await checkAll("in Chromium", (input) => page.evaluate(play, input), WEBSOCKET, LOGIN);

await check(
  "only a page of an allowed origin can connect",
  async () => {
    const connects = ([url, login]) =>
      new Promise((resolve) => {
        const client = globalThis.mqtt.connect(url, { ...login, reconnectPeriod: 0 });
        client.on("connect", () => resolve(true)).on("close", () => resolve(false)).on("error", () => {});
      });
    const outcomes = [];
    for (const host of ["app.test", "other.test"]) {
      outcomes.push(await (await openPage(host)).evaluate(connects, [WEBSOCKET, LOGIN]));
    }
    assert.deepEqual(outcomes, [true, false]);
  },
  CHECK_SECONDS,
);
await browser.close();
finish();
