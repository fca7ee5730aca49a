// Exporting and importing definitions.
import assert from "node:assert/strict";
import fs from "node:fs";
import { MARKUP } from "./fixture.mjs";
import { check } from "./harness.mjs";
import { assertLayout } from "./pages.mjs";

/** JavaScript's numbers cannot hold it. */
const LARGE = "9007199254740993";
const QUEUE = `imported ${MARKUP}`;
const FILE = `{"queues": [{"vhost": "origin", "name": "${QUEUE}", "durable": true,
  "arguments": {"x-queue-mode": "lazy", "x-max-length-bytes": ${LARGE}}}]}`;

/** @type {(ui: import("./browser.mjs").Console, clients: import("./clients.mjs").Clients) => Promise<void>} */
export async function checkDefinitions(ui, clients) {
  const choose = (text) =>
    ui.main
      .getByLabel("Definitions file")
      .setInputFiles({ name: `${MARKUP}.json`, mimeType: "application/json", buffer: Buffer.from(text) });
  const download = async () => {
    const [file] = await Promise.all([ui.page.waitForEvent("download"), ui.button("Export").click()]);
    return fs.readFileSync(await file.path(), "utf8");
  };
  const queuesOf = async (vhost) =>
    (await clients.admin("GET", `queues?vhost=${vhost}`)).queues.map(({ name }) => name);

  await check("an invalid definitions file is explained, and cannot be imported", async () => {
    for (const vhost of ["origin", "copy"]) await clients.admin("PUT", `vhosts/${vhost}`, {});
    await ui.go("definitions");
    await choose(JSON.stringify({ exchanges: [{ vhost: "origin", name: MARKUP, type: "x-random" }] }));
    await ui.expectText("x-random", ui.main.getByRole("alert"));
    assert.equal(await ui.button("Import").count(), 0);
    await assertLayout(ui, "definitions-invalid");
  });

  await check("definitions are previewed with their warnings, and then imported", async () => {
    await choose(FILE);
    await ui.expectValue("queues", "1");
    await ui.expectText(MARKUP, ui.main.getByRole("list", { name: "Warnings" }));
    assert.equal(await ui.page.locator("img").count(), 0);
    await assertLayout(ui, "definitions");
    assert.deepEqual(await queuesOf("origin"), []);
    await ui.act("Import");
    await ui.expectText("Imported:");
    assert.deepEqual(await queuesOf("origin"), [QUEUE]);
  });

  await check("the server's export has its users, and a vhost's export fills another vhost", async () => {
    assert.ok(JSON.parse(await download()).users.some(({ name }) => name === "worker"));
    await ui.go("definitions?tab=vhost&vhost=origin");
    const exported = await download();
    assert.equal(JSON.parse(exported).users, undefined);
    assert.ok(exported.includes(LARGE), exported);
    await ui.go("definitions?tab=vhost&vhost=copy");
    await choose(exported);
    await ui.act("Import");
    assert.deepEqual(await queuesOf("copy"), [QUEUE]);
  });
}
