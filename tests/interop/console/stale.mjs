// An action applies only to what the user saw, however long its dialog or page has been open.
import assert from "node:assert/strict";
import { check } from "./harness.mjs";

/** @type {(ui: import("./browser.mjs").Console, clients: import("./clients.mjs").Clients) => Promise<void>} */
export async function checkStaleActions(ui, clients) {
  await check("saving an open Edit dialog undoes no revocation", async () => {
    await clients.admin("PUT", "users/former", { tags: ["administrator"] });
    await ui.go("users/former");
    await ui.begin("Edit", { "Connection limit": "5" });
    await clients.admin("PUT", "users/former", { tags: ["monitoring"] });
    // The page behind the dialog follows the change, which must not make the dialog look current.
    await ui.expectText("monitoring", ui.main.locator(".page-title"));
    await ui.expectRefusal(/Nothing was done: user .+former.+ has changed/);
    assert.deepEqual((await clients.admin("GET", "users/former")).tags, ["monitoring"]);

    await ui.begin("Edit", { "New password": "again" });
    await clients.admin("DELETE", "users/former");
    await ui.expectRefusal(/no longer exists/);
    await assert.rejects(clients.admin("GET", "users/former"), /404/);
  });

  await check("Retry in a stale search does not run a completed job again", async () => {
    await clients.failJob("stale", "stale-1", "needle");
    await ui.go("jobs/stale?search=needle");
    await ui.expectRow("Jobs", { State: "failed" });
    // The search must stay stale on a slow machine too.
    await ui.page.route(/search=needle/, () => {});
    await clients.admin("POST", "jobs/stale-1/retry");
    await clients.jobs("GET", "queues/stale/jobs");
    await clients.jobs("POST", "jobs/stale-1/ack", {});
    await ui.button("Retry").click();
    await ui.expectText("Nothing was done", ui.page.locator(".toasts"));
    await ui.page.unrouteAll({ behavior: "ignoreErrors" });
    await ui.button("Dismiss", ui.page).click();
    assert.equal((await clients.admin("GET", "jobs/stale-1")).state, "completed");
  });

  await check("Delete on a message's page spares the message of a new queue with the same name", async () => {
    const fill = async (data) => {
      await clients.admin("POST", "queues", { name: "again" });
      await clients.admin("POST", "queues/again/publish", { data });
    };
    await fill("old");
    await ui.go("queues/again?tab=messages");
    await ui.rows("Messages").getByRole("link").click();
    await ui.expectText("old", ui.card("Payload"));
    await clients.admin("DELETE", "queues/again");
    await fill("new");
    await ui.begin("Delete");
    await ui.expectRefusal(/has changed/);
    assert.equal((await clients.admin("GET", "queues/again")).ready, 1);
  });

  await check("the Delete dialog of a row spares a token that has replaced it", async () => {
    await clients.admin("POST", "tokens", { name: "re/used" });
    await ui.go("users?tab=tokens&search=re/used");
    await ui.begin(ui.button("Delete", ui.rows("Tokens")));
    await clients.admin("DELETE", "tokens/re%2Fused");
    await clients.admin("POST", "tokens", { name: "re/used" });
    await ui.expectRefusal(/has changed/);
    await clients.admin("DELETE", "tokens/re%2Fused");
  });

  await check("no dialog reports an existing object as created", async () => {
    await clients.admin("POST", "topics", { name: "again.topic", age_ms_max: 5000 });
    await clients.admin("POST", "exchanges", { name: "again", kind: "direct" });
    await clients.admin("POST", "routes", { name: "again", from: "topic:again.topic", to: "queue:again" });
    for (const [noun, fields] of Object.entries({ queue: {}, topic: { Name: "again.topic" }, exchange: {}, route: { Source: "again.topic", Target: "again" } })) {
      await ui.go(`${noun}s`);
      await ui.begin(`New ${noun}`, { Name: "again", ...fields });
      await ui.expectRefusal(/already exists/);
    }
    for (const path of ["routes/again", "queues/again", "topics/again.topic", "exchanges/again"]) {
      await clients.admin("DELETE", path);
    }
  });
}
