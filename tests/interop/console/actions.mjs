// The remaining actions on queues, exchanges, topics, jobs, policies, tokens and vhosts.
import assert from "node:assert/strict";
import { check, eventually } from "./harness.mjs";

/** @typedef {import("./browser.mjs").Console} Console */
/** @typedef {import("./clients.mjs").Clients} Clients */

/** @type {(ui: Console, clients: Clients) => Promise<void>} */
async function checkQueues(ui, clients) {
  await check("a queue is declared, bound, and receives events", async () => {
    await ui.go("queues");
    await ui.act("New queue", { Name: "a/b c", "Maximum length": "500" });
    await ui.expectValue("Maximum length", "500");
    await ui.act("Add binding", { "Routing key": "bound.#" });
    await ui.expectRow("Bindings", { Exchange: "amq.topic", Key: "bound.#" });
    await clients.publish("bound.x", "1", 1);
    await ui.expectValue("Ready", "1");
    await ui.act(ui.button("Unbind", ui.rows("Bindings").filter({ hasText: "bound.#" })));
    assert.equal((await clients.admin("GET", "bindings?exchange=amq.topic&queue=a%2Fb%20c")).total, 0);
  });

  await check("messages are published, paged and moved", async () => {
    await ui.act("Publish", { Payload: "from the page", "Headers (JSON)": '{"region": "eu"}' });
    for (let n = 0; n < 19; n += 1)
      await clients.admin("POST", "queues/a%2Fb%20c/publish", { data: `m${n}` });
    await ui.link("Messages").click();
    await ui.expectRow("Messages", { Payload: "from the page" });
    await ui.button("Next").click();
    await ui.expectRow("Messages", { Payload: "m18" });
    await clients.admin("POST", "queues", { name: "target" });
    await ui.act("Move", { "Target queue": "target", "Number of messages": "2" });
    await ui.expectValue("Ready", "19");
    assert.equal((await clients.admin("GET", "queues/target/messages")).messages[1].headers.region, "eu");
  });

  await check("a dialog shows the server's refusal and keeps its input", async () => {
    await ui.button("Move").click();
    await ui.fill({ "Target queue": "missing" }, ui.dialog);
    await ui.button("Move", ui.dialog).click();
    await ui.expectText(/'missing' does not exist/, ui.dialog);
    assert.equal(await ui.dialog.getByLabel("Target queue").inputValue(), "missing");
    await ui.button("Cancel", ui.dialog).click();
  });

  await check(
    "a confirmation takes the focus, returns it, and does nothing until it is confirmed",
    async () => {
      const focused = () => ui.page.locator(":focus").innerText();
      for (const cancel of ["Escape", "Enter"]) {
        await ui.button("Purge").press("Enter");
        await ui.dialog.waitFor();
        assert.equal(await focused(), "Cancel");
        await ui.page.keyboard.press(cancel);
        await ui.page.locator("dialog").waitFor({ state: "detached" });
        assert.equal(await focused(), "Purge");
      }
      assert.equal((await clients.admin("GET", "queues/a%2Fb%20c")).ready, 19);
      await ui.page.keyboard.press("Enter");
      await ui.dialog.waitFor();
      await ui.page.keyboard.press("Tab");
      await ui.page.keyboard.press("Enter");
      await ui.expectValue("Ready", "0");
    },
  );

  await check("a deleted queue leaves the list, also when a client deletes it", async () => {
    await ui.act("Delete");
    await ui.expectRow("Queues", { Name: "target", Messages: "2" });
    assert.equal(await ui.link("a/b c").count(), 0);
    assert.equal(await ui.page.locator(":focus").innerText(), "Queues");
    await clients.admin("DELETE", "queues/target");
    await ui.link("target").waitFor({ state: "detached" });
  });

  await check("an exchange is declared and bound, and reports an unroutable message", async () => {
    await clients.admin("POST", "queues", { name: "eu" });
    await ui.navigate("Exchanges");
    await ui.expectRow("Exchanges", { Name: "(default)", Type: "direct" });
    await ui.act("New exchange", { Name: "regions", Type: "topic" });
    await ui.act("Add binding", { Destination: "eu", "Routing key": "eu.*" });
    await assert.rejects(ui.act("Publish", { "Routing key": "us.1" }), /No binding matched/);
    await ui.button("Cancel", ui.dialog).click();
    await ui.act("Publish", { "Routing key": "eu.1", Payload: "hello" });
    assert.equal((await clients.admin("GET", "queues/eu")).ready, 1);
  });
}

/** @type {(ui: Console, clients: Clients) => Promise<void>} */
async function checkTopicsAndJobs(ui, clients) {
  await check("a topic is declared and published to, and its group seeks", async () => {
    await ui.navigate("Topics");
    await ui.act("New topic", { Name: "audit" });
    for (const payload of ["one", "two", "three"]) await ui.act("Publish", { Payload: payload });
    await ui.expectValue("Events", "3");
    await clients.http("GET", "v1/topics/audit/events?group=archive&wait=0");
    await ui.act("Retention", { "Maximum age": "set", "Maximum age (ms)": "7200000" });
    await ui.expectValue("Maximum age", "2 h");
    await ui.link("archive").click();
    for (const [fields, lag] of [
      [{ Position: "latest" }, "0"],
      [{ Position: "offset", Offset: "1" }, "2"],
    ]) {
      await ui.act("Seek", fields);
      await ui.expectValue("Lag", lag);
    }
  });

  await check("a group on a pattern is found and deleted under its pattern", async () => {
    await clients.http("GET", "v1/topics/tenants.%23/events?group=invoicing");
    await ui.navigate("Topics");
    await ui.link("Consumer groups").click();
    await ui.link("tenants.#").click();
    await ui.expectRow("Consumer groups", { Group: "invoicing", Topic: "tenants.#" });
    await ui.link("invoicing").click();
    await ui.expectValue("Lag", "0");
    await ui.act("Delete");
    await ui.main.getByText("The first member of a group creates it.").waitFor();
  });

  await check("a new group keeps the events for its first member, and is not created twice", async () => {
    const fields = { "Topic or pattern": "refunds.#", Name: "books", Distribution: "ordered" };
    await ui.go("topics?tab=groups");
    await ui.act("New group", fields);
    await clients.http("POST", "v1/topics/refunds.eu/events", { amount: 1 });
    await ui.expectValue("Lag", "1");
    await ui.go("topics?tab=groups");
    await ui.expectRow("Consumer groups", { Group: "books", Distribution: "ordered" });
    await ui.begin("New group", fields);
    await ui.expectRefusal(/already exists/);
    await clients.admin("DELETE", "topics/refunds.%23/groups/books");
    await clients.admin("DELETE", "topics/refunds.eu");
  });

  await check("one event is deleted from a topic, and then all of them", async () => {
    const history = async () =>
      (await clients.http("GET", "v1/topics/audit/history")).map(({ type }) => type);
    await ui.navigate("Topics");
    await ui.link("audit").click();
    await ui.link("Messages").click();
    await ui.rows("Messages").filter({ hasText: "two" }).getByRole("link").click();
    await ui.page.getByRole("heading", { name: "Message #1" }).waitFor();
    await ui.act("Delete");
    await ui.expectValue("Events", "2");
    await ui.button("Clear").click();
    await ui.dialog.getByRole("checkbox").check();
    await ui.dialog.getByRole("button").last().click();
    await ui.expectValue("Events", "1");
    assert.deepEqual(await history(), ["framegate.history.removed"]);
  });

  await check("a delayed job is added and run now, and its queue is paused", async () => {
    await ui.navigate("Jobs");
    await ui.act("Add job", { Queue: "reports", "Data (JSON)": '{"to": "ben"}', "Delay (ms)": "86400000" });
    await ui.expectRow("Job queues", { Queue: "reports", Waiting: "0", Delayed: "1" });
    await ui.link("reports").click();
    await ui.button("Run now").click();
    await ui.expectRow("Jobs", { State: "waiting" });
    await ui.button("Pause").click();
    await ui.button("Resume").waitFor();
    assert.equal((await clients.admin("GET", "job-queues/reports")).paused, true);
  });

  await check("a schedule is deleted", async () => {
    await clients.jobs("POST", "crons", { name: "yearly", queue: "reports", schedule: "@yearly", data: {} });
    await ui.go("schedules/yearly");
    await ui.act("Delete");
    assert.equal((await clients.admin("GET", "schedules?search=yearly")).total, 0);
  });
}

/** @type {(ui: Console, clients: Clients) => Promise<void>} */
async function checkAdministration(ui, clients) {
  await check("a policy is created and edited, and a second one cannot replace it by name", async () => {
    const fields = { Name: "cap", Pattern: "^eu$", "Definition (JSON)": '{"max-length": 5}' };
    await ui.navigate("Policies");
    await ui.act("New policy", fields);
    await ui.act("Edit", { "Definition (JSON)": '{"max-length": 7}' });
    await ui.navigate("Policies");
    await assert.rejects(ui.act("New policy", fields), /already exists/);
    await ui.go("queues/eu");
    await ui.expectValue("Policy", "cap");
    await ui.expectValue("max-length", "7");
  });

  await check("a schema counts invalid messages, is enforced, and is deleted", async () => {
    const publish = () => clients.http("POST", "v1/topics/checked.eu/events", {});
    const fields = {
      Name: "order",
      Pattern: "checked.*",
      Mode: "warn",
      "JSON Schema": '{"required": ["id"]}',
    };
    await ui.navigate("Schemas");
    await ui.act("New schema", fields);
    await publish();
    await ui.expectValue("Invalid", "1");
    await ui.act("Edit", { Mode: "enforce" });
    await assert.rejects(publish(), /schema/);
    await ui.expectValue("Check formats", "Yes");
    await ui.button("Edit").click();
    await ui.dialog.getByLabel("Check formats").uncheck();
    await ui.button("Save", ui.dialog).click();
    await ui.expectValue("Check formats", "No");
    await ui.act("Delete");
    await publish();
    await clients.admin("DELETE", "topics/checked.eu");
  });

  await check("a new token is shown once, and works until it is deleted", async () => {
    await ui.go("users?tab=tokens");
    await ui.button("New token").click();
    await ui.fill({ Name: "dashboard", Scopes: "read:vhost:/" }, ui.dialog);
    await ui.button("Create", ui.dialog).click();
    const headers = { authorization: `Bearer ${await ui.dialog.locator("pre").innerText()}` };
    const status = async () => (await fetch(`${clients.url}/admin/v1/whoami`, { headers })).status;
    await ui.button("Done", ui.dialog).click();
    assert.equal(await status(), 200);
    await ui.act(ui.button("Delete", ui.rows("Tokens").filter({ hasText: "dashboard" })));
    assert.equal(await status(), 401);
  });

  await check("a new vhost appears in the selector, and deleting it needs its name", async () => {
    const option = ui.page.getByLabel("Vhost", { exact: true }).locator("option", { hasText: "staging" });
    const remove = ui.button("Delete", ui.rows("Vhosts").filter({ hasText: "staging" }));
    await ui.link("Vhosts").click();
    await ui.act("New vhost", { Name: "staging" });
    await option.waitFor({ state: "attached" });
    await assert.rejects(ui.act(remove, { "Type the vhost's name to confirm": "stage" }), /is not the name/);
    await ui.button("Cancel", ui.dialog).click();
    await ui.act(remove, { "Type the vhost's name to confirm": "staging" });
    await eventually(async () => assert.equal(await option.count(), 0));
  });
}

/** @type {(ui: Console, clients: Clients) => Promise<void>} */
export async function checkActions(ui, clients) {
  for (const checks of [checkQueues, checkTopicsAndJobs, checkAdministration]) await checks(ui, clients);
}
