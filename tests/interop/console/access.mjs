// Logging in and out, and what each role may do.
import assert from "node:assert/strict";
import { Console } from "./browser.mjs";
import { check } from "./harness.mjs";
import { assertLayout } from "./pages.mjs";
import { ADMIN } from "./server.mjs";

/** The buttons that only change the view. Those in table headings sort. */
const VIEW_BUTTONS = /^(Previous|Next|Show the newest|Fit|Zoom (in|out)|\d+ (min|h))$/;

const CHANGES = [
  ["POST", "queues", { name: "new" }],
  ["DELETE", "queues/copies"],
  ["POST", "queues/copies/purge"],
  ["POST", "queues/copies/publish", { data: "x" }],
  ["POST", "queues/copies/move", { target: "eu" }],
  ["POST", "routes", { from: "queue:copies", to: "queue:eu" }],
  ["POST", "jobs/job-1/retry"],
  ["DELETE", "schedules/any"],
  ["DELETE", "connections/1"],
  ["PUT", "users/mona", { tags: ["administrator"] }],
];

/**
 * @param {import("playwright-core").Browser} browser
 * @param {import("./clients.mjs").Clients} clients
 * @param {import("./fixture.mjs").PageSpec[]} pages
 */
export async function checkAccess(browser, clients, pages) {
  const ui = await Console.open(browser, clients.url);
  const logOut = () => ui.page.getByRole("button", { name: "Log out" }).click();
  const addUser = (user, tags, write) =>
    clients.admin("PUT", `users/${user}`, {
      password: "secret",
      tags,
      permissions: [{ vhost: "/", configure: write, write, read: ".*" }],
    });

  await check("the login form refuses a wrong password, and then shows the linked page", async () => {
    await ui.page.goto(`${clients.url}/#/queues/copies`);
    await ui.submitLogin({ ...ADMIN, password: "wrong" });
    await ui.expectText("The user name or password is wrong.");
    await assertLayout(ui, "login");
    await ui.submitLogin(ADMIN);
    await ui.heading("copies").waitFor();
  });

  await check("a login survives a reload, and logging out forgets it", async () => {
    await ui.page.reload();
    await ui.heading("copies").waitFor();
    await logOut();
    await ui.button("Log in").waitFor();
    assert.equal(await ui.page.evaluate(() => JSON.stringify([sessionStorage, localStorage])), "[{},{}]");
  });

  await check("a monitoring user sees every page but is offered no change", async () => {
    await addUser("mona", ["monitoring"], "");
    await ui.submitLogin({ user: "mona", password: "secret" });
    await ui.expectText("read-only", ui.page.getByRole("banner"));
    for (const { name, path, isForAdministrators } of pages) {
      await ui.go(path);
      await (isForAdministrators ? ui.expectText("Access denied") : ui.loaded());
      const buttons = await ui.main.locator("button:not(th *, .state *)").allInnerTexts();
      assert.deepEqual(
        buttons.filter((label) => !VIEW_BUTTONS.test(label)),
        [],
        name,
      );
    }
    assert.equal(await ui.page.getByRole("link", { name: "Users" }).count(), 0);
    await ui.go("definitions");
    await ui.expectText("Access denied");
    await ui.navigate("Playground");
    assert.equal(await ui.button("Publish").count(), 0);
  });

  await check("the server refuses a monitoring user's changes", async () => {
    const headers = { authorization: `Basic ${btoa("mona:secret")}` };
    for (const [method, path, body] of CHANGES) {
      const response = await fetch(`${clients.url}/admin/v1/${path}`, {
        method,
        headers,
        body: JSON.stringify(body),
      });
      assert.equal(response.status, 403, `${method} ${path}`);
    }
  });

  await check("a deleted user returns to the login form", async () => {
    await clients.admin("DELETE", "users/mona");
    await ui.expectText("The server requires a new login.");
  });

  await check("a user without tags gets only the playground", async () => {
    await addUser("app", [], ".*");
    await ui.submitLogin({ user: "app", password: "secret" });
    await ui.button("Publish").click();
    await ui.expectText("Published 1 event");
    // This user cannot list the listeners, so a snippet must not guess the port.
    await ui.button("Python (AMQP)").click();
    await ui.expectText("AMQP_PORT", ui.card("Client snippets"));
    const links = ui.page.getByRole("navigation", { name: "Main" }).getByRole("link");
    assert.deepEqual(await links.allInnerTexts(), ["Playground"]);
  });

  await check("users who change their own password stay logged in", async () => {
    await addUser("ann", ["administrator"], ".*");
    await logOut();
    await ui.submitLogin({ user: "ann", password: "secret" });
    await ui.navigate("Users");
    await ui.link("ann").click();
    await ui.expectRow("Permissions", { Vhost: "/" });
    for (const name of ["Edit", "Delete"]) assert.equal(await ui.button(name).count(), 1, name);
    await ui.act("Edit", { "New password": "another" });
    await ui.page.reload();
    await ui.expectRow("Permissions", { Vhost: "/" });
    await ui.close();
  });
}
