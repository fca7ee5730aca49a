// The scopes of users and tokens.
import assert from "node:assert/strict";
import { check, eventually } from "./harness.mjs";
import { assertLayout } from "./pages.mjs";

const MARKUP_SCOPE = `read:queue:<b>${"long".repeat(30)}`;

/** @type {(ui: import("./browser.mjs").Console, clients: import("./clients.mjs").Clients) => Promise<void>} */
export async function checkScopes(ui, clients) {
  const courier = `Basic ${btoa("courier:secret")}`;
  /** @type {(authorization: string) => Promise<number[]>} */
  const publishStatuses = (authorization) =>
    Promise.all(
      ["parcels.eu", "letters.eu"].map(async (topic) => {
        const headers = { authorization, "content-type": "application/cloudevents+json" };
        const body = JSON.stringify({ specversion: "1.0", id: "1", source: "/test", type: "test" });
        const url = `${clients.url}/v1/topics/${topic}/events`;
        return (await fetch(url, { method: "POST", headers, body })).status;
      }),
    );
  /** @type {(titles: string[]) => Promise<void>} */
  const expectCards = (titles) =>
    eventually(async () =>
      assert.deepEqual(await ui.main.getByRole("heading", { level: 2 }).allInnerTexts(), titles),
    );

  await check("a new user gets the scopes that were entered, and they can be changed, and is offered no permissions", async () => {
    const scopes = `write:topic:parcels.#\n${MARKUP_SCOPE}`;
    await ui.go("users");
    await ui.act("New user", { Name: "courier", Password: "secret", Scopes: scopes });
    await ui.expectText(MARKUP_SCOPE, ui.card("Scopes"));
    await expectCards(["Scopes", "Settings"]);
    await assertLayout(ui, "user-scopes");
    assert.deepEqual(await publishStatuses(courier), [202, 403]);
    await ui.go("users");
    await ui.expectRow("Users", { Name: "courier", Scopes: scopes });
  });

  await check("a bad scope shows the server's error, and changes nothing", async () => {
    await ui.go("users/courier");
    await assert.rejects(ui.act("Change scopes", { Scopes: "write:topic:letters.#\nwrite:letters" }));
    await ui.expectText('invalid scope "write:letters": expected ACCESS:KIND:NAME', ui.dialog);
    await ui.button("Cancel", ui.dialog).click();
    assert.deepEqual(await publishStatuses(courier), [202, 403]);
  });

  await check("changed scopes replace the old ones", async () => {
    await ui.act("Change scopes", { Scopes: "write:topic:letters.#" });
    await ui.expectText("write:topic:letters.#", ui.card("Scopes"));
    assert.deepEqual(await publishStatuses(courier), [403, 202]);
  });

  await check("a user without access is offered scopes and permissions, until it has one", async () => {
    await ui.act("Change scopes", { Scopes: "" });
    await expectCards(["Scopes", "Permissions", "Topic permissions", "Settings"]);
    await ui.button("Add scopes").waitFor();
    assert.deepEqual(await publishStatuses(courier), [403, 403]);
    await ui.act("Grant access");
    await expectCards(["Permissions", "Topic permissions", "Settings"]);
    await clients.admin("DELETE", "users/courier");
  });

  await check("a user with topic rules is offered neither scopes nor permissions", async () => {
    await clients.admin("PUT", "users/plug", { topic_rules: ["read cmnd.plug.#"] });
    await ui.go("users/plug");
    await ui.expectText("read cmnd.plug.#", ui.card("Topic rules"));
    await expectCards(["Topic rules", "Settings"]);
    await clients.admin("DELETE", "users/plug");
  });

  await check("a new token gets the scopes that were entered", async () => {
    const scopes = `write:topic:parcels.*\n${MARKUP_SCOPE}`;
    await ui.go("users?tab=tokens");
    await ui.button("New token").click();
    await ui.fill({ Name: "scanner", Scopes: scopes }, ui.dialog);
    await assertLayout(ui, "new-token");
    await ui.button("Create", ui.dialog).click();
    const token = await ui.dialog.locator("pre").innerText();
    await ui.button("Done", ui.dialog).click();
    await ui.expectRow("Tokens", { Name: "scanner", Access: scopes });
    await assertLayout(ui, "token-scopes");
    assert.deepEqual(await publishStatuses(`Bearer ${token}`), [202, 403]);
    const row = ui.rows("Tokens").filter({ hasText: "scanner" });
    await ui.act(ui.button("Change scopes", row), { Scopes: "write:topic:letters.*" });
    assert.deepEqual(await publishStatuses(`Bearer ${token}`), [403, 202]);
    await clients.admin("DELETE", "tokens/scanner");
    for (const topic of ["parcels.eu", "letters.eu"]) await clients.admin("DELETE", `topics/${topic}`);
  });
}
