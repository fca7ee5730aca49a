// The console's links to the manual. tests/tidy checks the page and heading of every one.
import assert from "node:assert/strict";
import { EMPTY_VHOST } from "./fixture.mjs";
import { check } from "./harness.mjs";

/** @typedef {import("./browser.mjs").Console} Console */

/**
 * Follows a link into its new tab, and waits until the manual has the focus on `heading`.
 * @type {(link: import("playwright-core").Locator, heading: string) => Promise<void>}
 */
export async function expectManual(link, heading) {
  const [tab] = await Promise.all([link.page().context().waitForEvent("page"), link.click()]);
  try {
    assert.equal(await tab.locator("article :focus").innerText(), heading);
  } finally {
    await tab.close();
  }
}

/** @type {(ui: Console, pages: import("./fixture.mjs").PageSpec[]) => Promise<void>} */
export async function checkHelp(ui, pages) {
  const help = (within) => within.getByRole("link", { name: /^Manual: / });

  await check("the top bar leads to the manual", () =>
    expectManual(ui.link("Manual", ui.page.getByRole("banner")), "The framegate manual"),
  );

  await check("every empty list links to the manual", async () => {
    for (const { name, path } of pages.filter((page) => page.canBeEmpty)) {
      await ui.go(`${path}${path.includes("?") ? "&" : "?"}vhost=${EMPTY_VHOST}`, "empty");
      await ui.loaded();
      assert.equal(await ui.main.locator("[data-state=empty]:not(:has(a.help))").count(), 0, name);
    }
    await ui.go(`topics?tab=retained&vhost=${EMPTY_VHOST}`, "empty");
    await expectManual(help(ui.main), "Retained messages");
  });

  await check("an error links to the page for its status", async () => {
    for (const [status, heading] of [
      [403, "Permissions"],
      [404, "Routes"],
      [500, "Troubleshooting"],
    ]) {
      await ui.page.route(/\/v1\/routes/, (route) => route.fulfill({ status, json: { detail: "failed" } }));
      try {
        await ui.go("routes", "error");
        await expectManual(help(ui.main), heading);
      } finally {
        await ui.page.unrouteAll({ behavior: "ignoreErrors" });
      }
    }
  });

  await check("a refused form links to the manual, and keeps its input", async () => {
    await ui.go("queues");
    await ui.button("New queue").click();
    const name = "q".repeat(300);
    await ui.fill({ Name: name }, ui.dialog);
    await ui.dialog.getByRole("button").last().click();
    await expectManual(help(ui.dialog), "Work queues");
    assert.equal(await ui.dialog.getByLabel("Name", { exact: true }).inputValue(), name);
    await ui.page.keyboard.press("Escape");
  });
}
