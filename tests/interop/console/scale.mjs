// Lists and transfer sizes in a vhost with 10,000 queues.
import assert from "node:assert/strict";
import { check, eventually } from "./harness.mjs";
import { LARGE_VHOST } from "./tasks.mjs";

const TRANSFER_BYTES_MAX = 300_000;

/** @param {import("./browser.mjs").Console} ui */
export async function checkScale(ui) {
  await check("search, order and paging come from the server and stay in the URL", async () => {
    await ui.go(`queues?vhost=${LARGE_VHOST}&sort=name`);
    await ui.main.getByRole("searchbox").fill("BILLING");
    await ui.expectText("1–50 of 100");
    await ui.button("Name").click();
    await ui.button("Next").click();
    await ui.page.reload();
    await ui.expectText("51–100 of 100");
    assert.equal(await ui.main.getByRole("searchbox").inputValue(), "BILLING");
    assert.equal(await ui.rows("Queues").last().getByRole("link").innerText(), "eu.billing.1007");
  });

  for (const path of ["overview", "queues", "flow", "queues/orders.3"]) {
    await check(`"${path}" transfers less than 300 KB, including the console itself`, async () => {
      await ui.page.goto("about:blank");
      await ui.page.goto(`${ui.url}/#/${path}?vhost=${LARGE_VHOST}`);
      await ui.page.getByLabel("Vhost").waitFor();
      await ui.loaded();
      // Each address counts once, because the number of polls depends on the machine's speed.
      const sizes = await eventually(async () => {
        const entries = await ui.page.evaluate(() =>
          performance
            .getEntries()
            .filter((entry) => entry.decodedBodySize > 0)
            .map((entry) => [entry.name, entry.decodedBodySize]),
        );
        assert.ok(entries.some(([url]) => /admin\/v1\/(?!whoami)/.test(url)));
        return new Map(entries);
      });
      const total = [...sizes.values()].reduce((sum, size) => sum + size);
      assert.ok(total < TRANSFER_BYTES_MAX, JSON.stringify([...sizes]));
    });
  }
}
