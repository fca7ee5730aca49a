// The tasks of an operator, from start to finish. The nginx suite runs them too.
import assert from "node:assert/strict";
import { check, eventually } from "./harness.mjs";

/** @typedef {import("./browser.mjs").Console} Console */
/** @typedef {import("./clients.mjs").Clients} Clients */

export const LARGE_VHOST = "large";
const IMPORT_BATCH = 1000;

/**
 * Fills a vhost with queues, then finds the deepest and closes its consumer.
 * @type {(ui: Console, clients: Clients, queueCount: number) => Promise<void>}
 */
export async function checkStuckConsumer(ui, clients, queueCount) {
  const names = Array.from(
    { length: queueCount },
    (_, n) => `${n % 100 === 7 ? "eu.billing" : "orders"}.${n}`,
  );
  const deepest = names.at(-23);
  let stuck;

  await check(`the overview and the list lead to the deepest of ${queueCount} queues`, async () => {
    await clients.admin("PUT", `vhosts/${LARGE_VHOST}`, {});
    for (let start = 0; start < queueCount; start += IMPORT_BATCH) {
      const queues = names
        .slice(start, start + IMPORT_BATCH)
        .map((name) => ({ name, vhost: LARGE_VHOST, durable: true, auto_delete: false, arguments: {} }));
      await clients.admin("POST", "definitions", { queues });
    }
    stuck = await clients.amqp("stuck worker", { vhost: LARGE_VHOST });
    for (let n = 0; n < 300; n += 1)
      stuck.channel.sendToQueue(n < 250 ? deepest : names[3], Buffer.from("x"));
    await stuck.channel.waitForConfirms();
    await stuck.channel.prefetch(10);
    await stuck.channel.consume(deepest, () => {});

    await ui.page.reload();
    await ui.navigate("Queues");
    await ui.page.getByLabel("Vhost").selectOption(LARGE_VHOST);
    await ui.expectText(`1–50 of ${queueCount.toLocaleString("en")}`);
    assert.equal(await ui.rows("Queues").first().getByRole("link").innerText(), deepest);
    await ui.navigate("Overview");
    await ui.rows("Deepest queues").first().getByRole("link").click();
    await ui.heading(deepest).waitFor();
    await ui.expectValue("Ready", "240");
  });

  await check("closing a stuck consumer returns its messages and tells it why", async () => {
    await ui.expectRow("Consumers", { Connection: "stuck worker", Protocol: "amqp", Unacked: "10" });
    const consumer = ui.rows("Consumers").filter({ hasText: "stuck worker" });
    await ui.act(ui.button("Close", consumer), { Reason: "stuck since noon" });
    assert.match(String(await stuck.closed), /stuck since noon/);
    await ui.expectValue("Ready", "250");
    await ui.expectText("No consumers");
    await ui.expectText("A worker that polls is not a consumer");
  });
}

/** @type {(ui: Console, clients: Clients) => Promise<void>} */
export async function checkTasks(ui, clients) {
  await check("dead letters are shown and replayed", async () => {
    const { connection, channel } = await clients.amqp("rejecting worker");
    await channel.assertQueue("payments.dead");
    await channel.assertQueue("payments", { deadLetterExchange: "", deadLetterRoutingKey: "payments.dead" });
    const bodies = ["payment 1", "payment 2", "payment 3"];
    for (const body of bodies)
      channel.sendToQueue("payments", Buffer.from(body), { contentType: "text/plain" });
    await channel.waitForConfirms();
    for (let n = 0; n < bodies.length; n += 1) channel.reject(await channel.get("payments"), false);
    await eventually(async () => assert.equal((await channel.checkQueue("payments.dead")).messageCount, 3));
    // This message shares the dead-letter queue, but did not come from `payments`.
    await clients.admin("POST", "queues/payments.dead/publish", { data: "stranger" });

    await ui.go("queues");
    await ui.link("payments.dead").click();
    await ui.link("Messages").click();
    await ui.expectRow("Messages", { Payload: "payment 2", State: "rejected\ntransient" });
    await ui.act("Replay dead letters");
    await ui.expectValue("Ready", "1");
    await ui.expectRow("Messages", { Payload: "stranger" });
    for (const body of bodies) assert.equal(String((await channel.get("payments")).content), body);
    await connection.close();
  });

  await check("a failed job shows its data, log and attempts, and is retried", async () => {
    await clients.failJob("mails", "mail-1", "<b>ann</b>");
    await ui.navigate("Jobs");
    await ui.expectRow("Job queues", { Queue: "mails", Waiting: "0", Failed: "1" });
    await ui.link("1 failed in mails").click();
    await ui.link("mail-1").click();
    for (const text of [
      '"text": "<b>ann</b>"',
      "no answer for <b>ann</b>",
      "refused: <b>ann</b>",
      "Attempt 1",
    ]) {
      await ui.expectText(text);
    }
    assert.equal(await ui.button("Run now").count(), 0);
    await ui.button("Retry").click();
    await ui.expectText("waiting", ui.main.locator(".page-title"));
    assert.equal(await ui.button("Retry").count(), 0);
    assert.equal((await clients.jobs("GET", "queues/mails/jobs")).job.id, "mail-1");
  });

  await check("a new route carries an event to a queue, and the flow and the inspector show it", async () => {
    await ui.navigate("Routes");
    await ui.act("New route", { Source: "sales.#", Target: "ledger", Name: "to-ledger" });
    await ui.heading("to-ledger").waitFor();
    await ui.navigate("Playground");
    await ui.fill({ Topic: "sales.eu", "Data (JSON or text)": '{"item": "teapot"}' });
    await ui.button("Publish").click();
    await ui.expectText("Published 1 event");

    await ui.navigate("Flow");
    await ui.expectRow("Links", { From: "route to-ledger", To: "queue ledger" });
    await ui.main.getByRole("group", { name: "Flow diagram" }).getByTitle("to-ledger").click();
    await ui.expectValue("Forwarded", "1");
    await ui.link("queue:ledger").click();
    await ui.link("Messages").click();
    await ui.rows("Messages").getByRole("link").click();
    await ui.expectText("teapot", ui.card("Payload"));
    await ui.expectValue("type", "framegate.console", ui.card("Headers"));
    await ui.main.getByText("The internal frame").click();
    await ui.expectValue("type", "framegate.console", ui.card("Internal frame"));
    for (const adaptor of ["amqp", "cloudevents", "messagex"])
      await ui.expectText("teapot", ui.card(adaptor));

    const { connection, channel } = await clients.amqp("ledger worker");
    assert.deepEqual(JSON.parse((await channel.get("ledger")).content), { item: "teapot" });
    await connection.close();
  });

  await check("an edited route keeps its name, and has the new target and filter", async () => {
    await ui.navigate("Routes");
    await ui.link("to-ledger").click();
    await ui.act("Edit", { Target: "journal", Filter: "type = 'sale'" });
    await ui.expectValue("To", "queue:journal");
    await ui.expectValue("Filter", "type = 'sale'");
    await ui.act("Edit", { Target: "ledger", Filter: "" });
    await ui.expectValue("To", "queue:ledger");
    await ui.expectValue("From", "topic:sales.#");
  });

  await check("a new user can log in, with the permissions that were entered", async () => {
    await ui.navigate("Users");
    const access = { "Grant access with": "permissions", "May configure": "^shop.*" };
    await ui.act("New user", { Name: "shop", Password: "open sesame", ...access });
    await ui.expectRow("Permissions", { Vhost: "/", Configure: "^shop.*", Write: ".*" });
    await assert.rejects(ui.act("Grant access"), /already has permissions/);
    await ui.button("Cancel", ui.dialog).click();
    const { connection, channel } = await clients.amqp("shop", { username: "shop", password: "open sesame" });
    channel.on("error", () => {});
    await channel.assertQueue("shop.cart");
    await assert.rejects(channel.assertQueue("other"), /ACCESS.REFUSED/);
    await connection.close();
  });
}
