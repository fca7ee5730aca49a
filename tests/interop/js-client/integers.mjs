// Integers that a number cannot hold arrive as `BigInt`, and can be published again.
import assert from "node:assert/strict";
import { openPage } from "./apps.mjs";
import { check, eventually } from "./harness.mjs";
import { ADMIN, readScopes, sign } from "./server.mjs";
import { checker, until } from "./session.mjs";

const ID = 9007199254740993n;
const DEPTH = 100;

/** Pairs of event data as JSON and as the client returns it. @type {[string, unknown][]} */
const VALUES = [
  [`${ID}`, ID],
  [`{"id":${ID},"list":[-${ID},7,null,{"id":${ID}${ID}}]}`, { id: ID, list: [-ID, 7, null, { id: BigInt(`${ID}${ID}`) }] }],
  ["[9007199254740991,-9007199254740991,9007199254740992]", [2 ** 53 - 1, 1 - 2 ** 53, 2n ** 53n]],
  [`[0.9452706955539223,1e+21,1234567890123456.5,${ID}]`, [0.9452706955539223, 1e21, 1234567890123456.5, ID]],
  [String.raw`{"${ID}":"${ID}","a":"\":${ID},\\","b":${ID}}`, { [`${ID}`]: `${ID}`, a: `":${ID},\\`, b: ID }],
  [`{"__proto__":${ID}}`, { ["__proto__"]: ID }],
  ["[".repeat(DEPTH) + ID + "]".repeat(DEPTH), Array.from({ length: DEPTH }).reduce((inner) => [inner], ID)],
  ["9".repeat(1000), 10n ** 1000n - 1n],
];
const DATA = VALUES.map(([, value]) => value);

/** Makes a request without the client, and returns the response's text. @type {(url: string, body?: string) => Promise<string>} */
async function fetchText(url, body) {
  const headers = { authorization: `Bearer ${ADMIN}`, "content-type": "application/json" };
  const response = await fetch(url, { method: body ? "POST" : "GET", headers, body });
  assert.ok(response.ok, `${url}: ${response.status}`);
  return response.text();
}

/** Runs in a page. @type {(args: [string, object, string]) => Promise<string[]>} */
async function publishAndRead([url, options, topic]) {
  const { Client } = await import(`${url}/v1/client.js`);
  const client = new Client(options);
  await client.publish(topic, { id: 9007199254740993n });
  const event = await new Promise((resolve) => client.subscribe(topic, resolve, { from: "earliest" }));
  const { events } = await client.history(topic);
  client.close();
  return [event, ...events].map(({ data }) => `${typeof data.id} ${data.id}`);
}

/** @type {(context: any, transport: string) => Promise<void>} */
export async function checkIntegers(context, transport) {
  const { server, browser, site } = context;
  const checkInNode = checker(context, transport);

  await checkInNode("subscriptions, history and consumers return exact integers", async (s) => {
    const client = s.client();
    const room = await s.collect(client, s.id);
    /** @type {unknown[]} */
    const consumed = [];
    await client.consume({ topic: s.id, group: "g" }, (event) => consumed.push(event.data)).ready;
    for (const [json] of VALUES) await fetchText(`${server.url}/v1/topics/${s.id}/events`, json);
    await room.has(DATA);
    await until(() => consumed, DATA);
    assert.deepEqual((await client.history(s.id)).events.map((event) => event.data), DATA);
  });

  await checkInNode("a BigInt is published as an integer, also in an ephemeral event", async (s) => {
    const client = s.client();
    const room = await s.collect(client, s.id);
    for (const data of DATA) await client.publish(s.id, data);
    await room.has(DATA);
    await client.publish(s.id, { id: ID }, { ephemeral: true });
    await room.has([...DATA, { id: ID }]);
    const history = await fetchText(`${server.url}/v1/topics/${s.id}/history`);
    for (const [json] of VALUES) assert.ok(history.includes(`"data":${json}`), json);
  });

  await checkInNode("requests and replies keep their integers", async (s) => {
    const queue = await s.queue();
    const client = s.client();
    await client.consume(queue, (request) => client.reply(request, request.data + 2n)).ready;
    assert.equal((await client.request(queue, ID)).data, ID + 2n);
  });

  await checkInNode("a job's result keeps its integers", async (s) => {
    const { id } = await server.jobs("POST", `queues/${s.id}/jobs`, { data: 1 });
    s.client().consume({ queue: s.id }, () => ({ next: ID + 2n }));
    const read = () => fetchText(`${server.url}/admin/v1/jobs/${id}`);
    await eventually(async () => assert.match(await read(), /\{"next":9007199254740995\}/));
  });

  await checkInNode("presence keeps the integers of a user's info", async (s) => {
    const client = s.client({ token: sign("ann", readScopes([s.id]), { info: { id: ID } }) });
    /** @type {unknown} */
    let info;
    await s.collect(client, s.id, { onPresence: ({ users }) => (info = users[0]?.info) });
    await until(() => info, { id: ID });
    assert.deepEqual((await client.presence(s.id)).users[0].info, { id: ID });
  });

  await check(`Chromium, ${transport}: integers are exact`, async () => {
    const page = await openPage(browser, site.url);
    const seen = await page.evaluate(publishAndRead, [server.url, { transport, token: ADMIN }, `integers.${transport}`]);
    assert.deepEqual(seen, [`bigint ${ID}`, `bigint ${ID}`]);
    await page.context().close();
  });
}
