// The numbers, badges and verdicts that pages show are true, and stay so.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { DESKTOP, PHONE } from "./browser.mjs";
import { check, eventually } from "./harness.mjs";
import { assertLayout } from "./pages.mjs";
import { openSession } from "./sessions.mjs";

/** @typedef {import("./browser.mjs").Console} Console */
/** @typedef {import("./clients.mjs").Clients} Clients */

const VHOST = "verdicts";

/** @type {(seed: number) => (bound: number) => number} */
const seeded = (seed) => (bound) => (seed = (seed * 48271) % 2147483647) % bound;

/** @type {(ui: Console, table: string) => Promise<number>} */
async function sumOfCounts(ui, table) {
  const counts = await ui.rows(table).locator("td.number").allInnerTexts();
  return counts.reduce((sum, count) => sum + Number(count.replaceAll(",", "")), 0);
}

/** @type {(ui: Console, clients: Clients) => Promise<void>} */
export async function checkVerdicts(ui, clients) {
  const inVhost = (path) => `${path}${path.includes("?") ? "&" : "?"}vhost=${VHOST}`;
  const go = (path) => ui.go(inVhost(path));
  const admin = (method, path, body) => clients.admin(method, inVhost(path), body);
  await clients.admin("PUT", `vhosts/${VHOST}`, {});
  const { channel, connection } = await clients.amqp("verdicts", { vhost: VHOST });

  await check("a queue, the overview, the problems and the metrics agree on random losses", async () => {
    const metric = async () => {
      const text = await (await fetch(`${clients.url}/metrics`)).text();
      return Number(/^framegate_problems_total\{.*reason="max_length".*\} (\d+)/m.exec(text)[1]);
    };
    const [before, random, lost] = [await metric(), seeded(112), Array(6).fill(0)];
    for (const n of lost.keys()) {
      await channel.assertExchange(`x${n}`, "fanout");
      await channel.assertQueue(`full${n}`, { maxLength: 0 });
      await channel.bindQueue(`full${n}`, `x${n}`, "");
    }
    for (let sent = 0; sent < 500; sent += 1) {
      const n = random(lost.length);
      channel.publish(`x${n}`, `key.${random(200)}`, Buffer.from("x"));
      lost[n] += 1;
    }
    await channel.waitForConfirms();
    // The overview names the newest destinations, and times are in milliseconds.
    await sleep(5);
    channel.publish("x0", "last", Buffer.from("x"));
    lost[0] += 1;
    await channel.waitForConfirms();

    await go("overview");
    await ui.expectRow("Problems", { Destination: "queue full0", Count: String(lost[0]) });
    await ui.expectRow("Problems", { Destination: "Other destinations" });
    assert.deepEqual([await sumOfCounts(ui, "Problems"), (await metric()) - before], [501, 501]);
    await go("queues/full3");
    await ui.expectValue("Discarded: max_length", String(lost[3]));
    await ui.link("Show the problems").click();
    await ui.expectText("whose keys and users are no longer listed");
    assert.equal(await sumOfCounts(ui, "Problems"), lost[3]);
  });

  await check("a phone shows the details of a problem", async () => {
    await ui.page.setViewportSize(PHONE);
    await go("problems?search=last");
    for (const text of ["last", "Add consumers"]) await ui.expectText(text, ui.rows("Problems"));
    await ui.page.setViewportSize(DESKTOP);
  });

  await check("one replay serves every origin, and a returned message is not offered again", async () => {
    await channel.assertQueue("dead");
    for (const queue of ["paid", "sent"]) {
      await channel.assertQueue(queue, { deadLetterExchange: "", deadLetterRoutingKey: "dead" });
      await channel.bindQueue(queue, "amq.direct", `order.${queue}`);
      channel.publish("amq.direct", `order.${queue}`, Buffer.from(queue));
      await channel.waitForConfirms();
      channel.reject(await channel.get(queue), false);
    }
    await go("queues/dead?tab=messages");
    await ui.expectValue("Ready", "2");
    await ui.act("Replay dead letters");
    await ui.expectValue("Ready", "0");
    await go("queues/sent?tab=messages");
    await ui.expectRow("Messages", { Payload: "sent" });
    assert.equal(await ui.button("Replay dead letters").count(), 0);
    await ui.rows("Messages").getByRole("link").click();
    await ui.expectValue("Routing keys", "order.sent");
    assert.equal(await ui.button("Send back").count(), 0);
  });

  await check("a delayed message and an unacknowledged one have their own badges", async () => {
    await admin("POST", "job-queues/later/jobs", { data: 1, delay_ms: 3_600_000 });
    await go("queues/later?tab=messages");
    await ui.expectRow("Messages", { State: "delayed" });
    await channel.get("paid");
    await go("queues/paid?tab=messages");
    await ui.expectText("unacked", ui.rows("Messages"));
  });

  await check("a search shows its match, finds a number, stays in the URL and follows the queue", async () => {
    await admin("POST", "queues", { name: "long" });
    const publish = (data) => admin("POST", "queues/long/publish", { data });
    for (const data of ["one", "two", `${"x ".repeat(300)}Teapot`]) await publish(data);
    const { seq } = (await admin("GET", "queues/long/messages")).messages[1];
    await go(`queues/long?tab=messages&search=%23${seq}`);
    await ui.expectRow("Messages", { Payload: "two" });
    await ui.main.getByRole("searchbox").fill("teapot");
    await ui.expectText(/Found: …[x ]+Teapot$/);
    await assertLayout(ui, "search");
    await ui.rows("Messages").getByRole("link").click();
    await ui.card("Payload").waitFor();
    await ui.page.goBack();
    await ui.expectText("Found:");
    assert.equal(await ui.main.getByRole("searchbox").inputValue(), "teapot");
    await publish("another teapot");
    await ui.expectRow("Messages", { Payload: "another teapot" });
  });

  await check("the flow shows a binding among more than 20 unbound queues", async () => {
    for (let n = 0; n < 21; n += 1) await channel.assertQueue(`unbound${n}`);
    await go("flow");
    await ui.expectRow("Links", { From: "exchange amq.direct", To: "queue paid" });
  });

  await check("Explain keeps the types of headers, and drops its verdict when the input changes", async () => {
    await channel.bindQueue("paid", "amq.headers", "", { tier: 1 });
    await go("playground");
    await ui.fill({ "Kind of destination": "exchanges", Destination: "amq.headers", "Headers (JSON)": '{"tier": 1}' });
    await ui.button("Explain").click();
    await ui.expectText("The message would be delivered.");
    await ui.fill({ "Routing key": "other" });
    await ui.main.getByText("The message would be").waitFor({ state: "detached" });
  });

  await check("overlapping patterns show an event once over both transports", async () => {
    const feeds = ["Server-Sent Events", "WebSocket"].map((title) => ui.card(title));
    await ui.fill({ Topics: "demo.* #.hello demo.#" });
    await ui.button("Start both").click();
    await eventually(async () => {
      const [{ subscriptions }, other] = (await admin("GET", "connections?topic=%23")).connections;
      assert.deepEqual([subscriptions.length, other.subscriptions.length], [3, 3]);
    });
    for (const topic of ["demo.hello", "demo.the.end"]) {
      await clients.http("POST", inVhost(`v1/topics/${topic}/events`), topic);
    }
    for (const feed of feeds) {
      await ui.expectText("demo.the.end", feed);
      await ui.expectValue("Events", "2", feed);
    }
  });

  await check("the snippets have the form's type, a declared token and the server's AMQP port", async () => {
    await ui.fill({ Type: "order.paid" });
    const port = clients.server.addresses.amqp.split(":")[1];
    for (const [client, parts] of Object.entries({
      curl: ["type=order.paid"],
      "JavaScript client": ['type: "order.paid"', "const token ="],
      EventSource: ["const token ="],
      WebSocket: ["const token ="],
      "Python (AMQP)": ['type="order.paid"', `, ${port}, `],
    })) {
      await ui.button(client).click();
      for (const part of parts) await ui.expectText(part, ui.card("Client snippets"));
    }
  });

  await check("an MQTT connection counts subscriptions, and no consumer", async () => {
    const socket = await openSession(clients, "counted", "a/b");
    const { sessions } = await clients.admin("GET", "sessions?search=counted");
    await ui.go(`connections/${sessions[0].connection}`);
    await ui.expectValue("Subscriptions", "1", ui.main.locator(".stats"));
    await ui.expectValue("Consumers", "0");
    socket.destroy();
    await clients.admin("DELETE", "sessions?protocol=mqtt&id=counted");
  });

  await connection.close();
  await clients.admin("DELETE", `vhosts/${VHOST}`);
}
