// Finding out why messages do not arrive, and handling one message.
import assert from "node:assert/strict";
import { Clients } from "./clients.mjs";
import { check, eventually } from "./harness.mjs";
import { assertLayout } from "./pages.mjs";

/** @typedef {import("./browser.mjs").Console} Console */

const VHOST = "trouble";

/**
 * Loses messages in nine ways, and returns the row that each must cause.
 * @type {(clients: Clients) => Promise<string[][]>}
 */
async function plantCauses(clients) {
  const admin = (method, path, body) => clients.admin(method, `${path}?vhost=${VHOST}`, body);
  const publish = (topic, data) => clients.http("POST", `v1/topics/${topic}/events?vhost=${VHOST}`, data);
  await clients.admin("PUT", `vhosts/${VHOST}`, {});
  const { channel, connection } = await clients.amqp("trouble", { vhost: VHOST });
  await channel.assertExchange("shop", "topic");
  await channel.assertQueue("paid");
  await channel.bindQueue("paid", "shop", "order.paid");
  await channel.assertQueue("brief", { messageTtl: 1 });
  await channel.assertQueue("short", { maxLength: 1 });
  channel.publish("shop", "orders.paid", Buffer.from("1"), { messageId: "order-17" });
  for (const queue of ["missing", "brief", "short", "short", "short", "paid"]) {
    channel.sendToQueue(queue, Buffer.from("1"));
  }
  await channel.waitForConfirms();
  channel.reject(await channel.get("paid"), false);
  await channel.close();
  await connection.close();

  const permissions = [{ vhost: VHOST, configure: "", write: "", read: "" }];
  const { token } = await clients.admin("POST", "tokens", { name: "visitor", permissions });
  const visitor = new Clients(clients.url, token, clients.server);
  await assert.rejects(visitor.http("POST", `v1/topics/news/events?vhost=${VHOST}`, {}), /403/);
  await assert.rejects(visitor.http("GET", `v1/sse?topic=salaries&vhost=${VHOST}`), /403/);
  await admin("PUT", "schemas/bill", { pattern: "bills", schema: { required: ["total"] } });
  await assert.rejects(publish("bills", {}), /total/);
  await admin("POST", "routes", { name: "big", from: "topic:sales", to: "queue:paid", filter: "type = 'big'" });
  await publish("sales", {});
  return [
    ["unroutable", "exchange shop"],
    ["not_found", "exchange (default)"],
    ["expired", "queue brief"],
    ["max_length", "queue short"],
    ["rejected", "queue paid"],
    ["write_forbidden", "topic news"],
    ["read_forbidden", "topic salaries"],
    ["schema_violation", "topic bills"],
    ["filtered", "route big"],
  ];
}

/** @type {(ui: Console, clients: Clients) => Promise<void>} */
export async function checkProblems(ui, clients) {
  const go = (path) => ui.go(`${path}${path.includes("?") ? "&" : "?"}vhost=${VHOST}`);
  const admin = (method, path, body) => clients.admin(method, `${path}?vhost=${VHOST}`, body);

  await check("the overview and the list of problems name nine causes of missing messages", async () => {
    const rows = await plantCauses(clients);
    for (const page of ["overview", "problems"]) {
      await go(page);
      for (const [Reason, Destination] of rows) await ui.expectRow("Problems", { Reason, Destination });
      await assertLayout(ui, `${page}-trouble`);
    }
    await ui.main.getByRole("searchbox").fill("order-17");
    await eventually(async () => assert.equal(await ui.rows("Problems").count(), 1));
    await ui.expectText("Correct the routing key");
  });

  await check("an exchange and a queue count what they have discarded", async () => {
    await ui.link("shop").click();
    await ui.expectValue("Discarded: unroutable", "1");
    await go("queues/short");
    await ui.expectValue("Discarded: max_length", "2");
    await ui.link("Show the problems").click();
    await ui.expectRow("Problems", { Reason: "max_length", Count: "2" });
  });

  await check("the list of problems names a failing webhook", async () => {
    // This listener answers the request with an error.
    const sink = `http://${clients.server.addresses["bunqueue-http"]}/nowhere`;
    const hook = { sink, handshake: false, config: { topic: "refunds" } };
    const { id } = await clients.http("POST", "v1/subscriptions", hook);
    await clients.http("POST", "v1/topics/refunds/events", {});
    await ui.go("problems?vhost=/");
    await ui.expectRow("Problems", { Reason: "webhook_failed", Destination: `webhook ${id}` });
    await clients.http("DELETE", `v1/subscriptions/${id}`);
  });

  await check("the playground explains a publish, and suggests a similar key", async () => {
    const explain = async (fields) => {
      await ui.fill(fields);
      await ui.button("Explain").click();
    };
    await go("playground");
    await explain({ "Kind of destination": "exchanges", Destination: "shop", "Routing key": "orders.paid" });
    await ui.expectText("The message would be dropped. Did you mean “order.paid”?");
    await explain({ "Routing key": "order.paid" });
    await ui.expectRow("Steps", { Step: "queue paid", Result: "receives" });
    await assertLayout(ui, "explain");
    await explain({ "As user or token": "visitor" });
    await ui.expectRow("Steps", { Step: "permission visitor", Result: "stops" });
    assert.equal((await admin("GET", "queues/paid")).messages, 0);
  });

  await check("one dead letter is found and sent back, and another is deleted", async () => {
    await admin("POST", "queues", { name: "dead" });
    await admin("POST", "queues", { name: "parcels", dead_letter_exchange: "", dead_letter_key: "dead" });
    const { channel, connection } = await clients.amqp("rejecter", { vhost: VHOST });
    for (let order = 4300; order < 4330; order += 1) {
      channel.sendToQueue("parcels", Buffer.from(`order ${order}`), { headers: { region: "eu" } });
      await channel.waitForConfirms();
      channel.reject(await channel.get("parcels"), false);
    }
    await channel.close();
    await connection.close();
    const open = async (text) => {
      await ui.main.getByRole("searchbox").fill(text);
      await eventually(async () => assert.equal(await ui.rows("Messages").count(), 1));
      await ui.rows("Messages").getByRole("link").click();
      await ui.expectText(text, ui.card("Payload"));
    };
    await go("queues/dead?tab=messages");
    await open("order 4325");
    await ui.expectValue("region", "eu", ui.card("Headers"));
    await ui.expectText("rejected in parcels", ui.card("History"));
    await ui.act("Send back");
    await open("order 4326");
    await ui.act("Delete");
    await ui.expectValue("Ready", "28");
    const { messages } = await admin("GET", "queues/parcels/messages");
    assert.deepEqual(
      messages.map(({ data }) => data),
      ["order 4325"],
    );
  });

  await clients.admin("DELETE", `vhosts/${VHOST}`);
}
