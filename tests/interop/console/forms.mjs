// The forms that create and change schedules, tokens, retention, policies, vhosts and a user's access.
import assert from "node:assert/strict";
import { Console, PHONE } from "./browser.mjs";
import { check } from "./harness.mjs";
import { assertLayout } from "./pages.mjs";

/** @typedef {import("./clients.mjs").Clients} Clients */

/** @type {(browser: import("playwright-core").Browser, ui: Console, clients: Clients) => Promise<void>} */
export async function checkForms(browser, ui, clients) {
  await check("a schedule is created and edited, and says that it skips runs", async () => {
    await ui.go("jobs?tab=schedules");
    const fields = { Name: "tick", Queue: "ticks", "Cron expression": "often", "Data (JSON)": '{"n": 1}' };
    await ui.begin("New schedule", fields);
    await assertLayout(ui, "schedule-dialog");
    await assert.rejects(ui.submit(), /invalid pattern/);
    await ui.fill({ "Cron expression": "@yearly", "Time zone": "Europe/Rome" }, ui.dialog);
    await ui.submit();
    await ui.expectValue("Time zone", "Europe/Rome");
    await ui.expectValue("While a job is unfinished", "Runs are skipped");
    await ui.act("Edit", { Repeats: "every", "Interval (ms)": "90000", "Maximum jobs": "2" });
    await ui.expectValue("Repeats", "every 1 min 30 s");
    const { data, runs_max } = await clients.admin("GET", "schedules/tick");
    assert.deepEqual([data.json, runs_max], [{ n: 1 }, 2]);
    await ui.act("Delete");
  });

  await check("tokens show their patterns and expiry, also on a phone, and are rotated", async () => {
    const permissions = [{ vhost: "/", configure: "", write: "^orders$", read: "" }];
    await clients.admin("POST", "tokens", { name: "brief", permissions, expires_in_ms: 1500 });
    const { token } = await clients.admin("POST", "tokens", { name: "own", tags: ["administrator"], permissions });
    const own = await Console.open(browser, clients.url, { token });
    await own.page.setViewportSize(PHONE);
    await own.go("users?tab=tokens");
    const row = (name) => own.rows("Tokens").filter({ has: own.page.getByRole("cell", { name, exact: true }) });
    for (const text of ["in /: write ^orders$", "expired"]) await own.expectText(text, row("brief"));
    const status = async (secret) =>
      (await fetch(`${clients.url}/admin/v1/whoami`, { headers: { authorization: `Bearer ${secret}` } })).status;
    for (const name of ["brief", "own"]) {
      await own.begin(own.button("Rotate", row(name)), { "Valid for (days)": "1" });
      await own.button("Rotate", own.dialog).click();
      assert.equal(await status(await own.dialog.locator("pre").innerText()), 200);
      await own.button("Done", own.dialog).click();
    }
    assert.equal(await status(token), 401);
    // The session goes on with the new secret.
    await own.act(own.button("Delete", row("brief")));
    await own.close();
    await clients.admin("DELETE", "tokens/own");
  });

  await check("the retention form shows the limits, explains 0, and restores the default", async () => {
    const { age_ms_max } = await clients.admin("POST", "topics", { name: "kept" });
    await clients.admin("PATCH", "topics/kept", { age_ms_max: 90_000, bytes_max: 4096 });
    await ui.go("topics/kept");
    await ui.expectValue("Maximum age", "1 min 30 s");
    await ui.begin("Retention", { "Maximum size": "set" });
    assert.equal(await ui.dialog.locator("option:checked").first().innerText(), "Unchanged: 1 min 30 s");
    assert.equal(await ui.dialog.getByLabel("Maximum size (bytes)").inputValue(), "4096");
    await ui.expectText("0 keeps no events.", ui.dialog);
    await assertLayout(ui, "retention-dialog");
    await ui.fill({ "Maximum age": "default" }, ui.dialog);
    await ui.submit();
    const topic = await clients.admin("GET", "topics/kept");
    assert.deepEqual([topic.age_ms_max, topic.bytes_max], [age_ms_max, 4096]);
  });

  await check("a wrong type is reported by its field", async () => {
    await ui.begin("Publish", { "Headers (JSON)": "[1]" });
    await ui.expectRefusal(/invalid headers: expected an object, but got an array/);
  });

  await check("a new policy applies to topics too", async () => {
    await ui.go("policies");
    await ui.act("New policy", { Name: "kept", Pattern: "^kept$", "Definition (JSON)": '{"max-age": "1h"}' });
    assert.equal((await clients.admin("GET", "topics/kept")).policy, "kept");
    await ui.act("Delete");
    await clients.admin("DELETE", "topics/kept");
  });

  await check("topic rules and topic permissions are shown and changed", async () => {
    await clients.admin("PUT", "users/ruled", { topic_rules: ["write lamps.#"] });
    await ui.go("users/ruled");
    await ui.expectText("write lamps.#", ui.card("Topic rules"));
    await ui.act("Change rules", { "Topic rules": "read lamps.#\nwrite plugs.#" });
    await ui.expectText("write plugs.#", ui.card("Topic rules"));
    await clients.admin("PUT", "users/ruled", { topic_rules: null });
    await ui.go("users/ruled");
    await ui.act("Restrict keys", { "May write": "^eu$" });
    await ui.act(ui.button("Change", ui.rows("Topic permissions")), { "May read": "^us$" });
    await ui.expectRow("Topic permissions", { Exchange: "amq.topic", Write: "^eu$", Read: "^us$" });
    await ui.act(ui.button("Remove", ui.rows("Topic permissions")));
    await ui.act("Delete");
  });

  await check("a vhost is edited, and its deletion takes the routes into it along", async () => {
    await clients.admin("PUT", "vhosts/tenant", {});
    await clients.admin("POST", "routes", { name: "in", from: "topic:in.#", to: "queue:in", to_vhost: "tenant" });
    await ui.go("users?tab=vhosts&search=tenant");
    await ui.act(ui.button("Edit", ui.rows("Vhosts")), { Description: "leaving" });
    await ui.expectRow("Vhosts", { Name: "tenant", Description: "leaving" });
    await ui.act(ui.button("Delete", ui.rows("Vhosts")), { "Type the vhost's name to confirm": "tenant" });
    await assert.rejects(clients.admin("GET", "routes/in"), /404/);
  });
}
