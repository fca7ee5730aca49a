// Ordinary tasks with the keyboard alone, from the login on, including lists of several pages.
/* global document, getComputedStyle */
import assert from "node:assert/strict";
import { Console } from "./browser.mjs";
import { check, eventually } from "./harness.mjs";
import { ADMIN } from "./server.mjs";

const TABS_MAX = 120;

/** @type {(browser: import("playwright-core").Browser, clients: import("./clients.mjs").Clients) => Promise<void>} */
export async function checkKeyboard(browser, clients) {
  const ui = await Console.open(browser, clients.url);
  const { keyboard } = ui.page;
  const hasFocus = (element) => element === document.activeElement;
  const expectFocus = (target) => eventually(async () => assert.ok(await target.evaluate(hasFocus), `${target}`));

  /** Presses Tab until `target` has the focus, which must be visible. */
  const reach = async (target, key = "Tab") => {
    const handle = await target.elementHandle();
    for (let presses = 0; !(await handle.evaluate(hasFocus)); presses += 1) {
      assert.ok(presses < TABS_MAX, `${key} does not reach ${target}`);
      await keyboard.press(key);
    }
    assert.notEqual(await handle.evaluate((element) => getComputedStyle(element).outlineStyle), "none");
  };
  const use = async (target, key) => {
    await reach(target, key);
    await keyboard.press("Enter");
  };

  await check("the keyboard logs in, creates a queue and publishes to it", async () => {
    await expectFocus(ui.main.getByLabel("User name"));
    await keyboard.type(ADMIN.user);
    await keyboard.press("Tab");
    await keyboard.type(`${ADMIN.password}\n`);
    await use(ui.link("Queues", ui.page.getByRole("navigation", { name: "Main" })));
    await expectFocus(ui.heading("Queues"));
    await use(ui.button("New queue"));
    await expectFocus(ui.dialog.getByLabel("Name"));
    await keyboard.type("typed\n");
    await expectFocus(ui.heading("typed"));
    await use(ui.button("Publish"));
    await expectFocus(ui.dialog.getByLabel("Payload"));
    await keyboard.type("by hand");
    await use(ui.button("Publish", ui.dialog));
    await ui.expectValue("Ready", "1");
    await expectFocus(ui.button("Publish"));
  });

  await check("the keyboard pages through messages, and deletes one", async () => {
    for (let n = 0; n < 24; n += 1) await clients.admin("POST", "queues/typed/publish", { data: `m${n}` });
    await use(ui.link("Messages"));
    await use(ui.button("Next"));
    await ui.expectRow("Messages", { Payload: "m23" });
    // The last page disables the button, which must not drop the focus.
    await expectFocus(ui.button("Next"));
    await use(ui.rows("Messages").last().getByRole("link"), "Shift+Tab");
    await use(ui.button("Delete"));
    await use(ui.button("Delete", ui.dialog));
    await ui.expectValue("Ready", "24");
  });

  await check("the keyboard deletes the only row of a list's last page, and goes on from there", async () => {
    for (let n = 100; n <= 150; n += 1) await clients.admin("POST", "tokens", { name: `typed${n}` });
    await ui.go("users?tab=tokens&search=typed&offset=50");
    await ui.expectText("51–51 of 51");
    await use(ui.button("Delete", ui.rows("Tokens")));
    await use(ui.button("Delete", ui.dialog));
    await ui.expectRow("Tokens", { Name: "typed100" });
    assert.equal(await ui.rows("Tokens").count(), 50);
    await expectFocus(ui.heading("Users"));
    await ui.close();
  });
}
