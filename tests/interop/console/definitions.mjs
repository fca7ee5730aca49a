// Exporting and importing definitions.
import assert from "node:assert/strict";
import fs from "node:fs";
import { Console } from "./browser.mjs";
import { MARKUP } from "./fixture.mjs";
import { check } from "./harness.mjs";
import { assertLayout } from "./pages.mjs";
import { Gateway } from "./processes.mjs";

/** JavaScript's numbers cannot hold it. */
const LARGE = "9007199254740993";
const QUEUE = `imported ${MARKUP}`;
const FILE = `{"queues": [{"vhost": "origin", "name": "${QUEUE}", "durable": true,
  "arguments": {"x-queue-mode": "lazy", "x-max-length-bytes": ${LARGE}}}]}`;

/** @type {(ui: Console, text: string) => Promise<void>} */
const chooseFile = (ui, text) =>
  ui.main
    .getByLabel("Definitions file")
    .setInputFiles({ name: `${MARKUP}.json`, mimeType: "application/json", buffer: Buffer.from(text) });

/** @type {(ui: Console) => import("playwright-core").Locator} */
const changes = (ui) => ui.main.getByRole("list", { name: "Changes" });

/** @type {(ui: Console, clients: import("./clients.mjs").Clients) => Promise<void>} */
export async function checkDefinitions(ui, clients) {
  const choose = (text) => chooseFile(ui, text);
  const download = async (button = "Export") => {
    const [file] = await Promise.all([ui.page.waitForEvent("download"), ui.button(button).click()]);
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
    for (const [text, error] of [
      ["", "has no definitions"],
      ['{"name": "app", "version": "1.0.0"}', "unknown member"],
    ]) {
      await choose(text);
      await ui.expectText(error, ui.main.getByRole("alert"));
    }
  });

  await check("definitions are previewed with their warnings, and then imported", async () => {
    await choose(FILE);
    await ui.expectValue("queues", "1");
    await ui.expectText(`create queue ${QUEUE} in vhost “origin”`, changes(ui));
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

  await check("an edited file shows its differences, and an export has secrets only on request", async () => {
    const topic = (age_ms_max) => JSON.stringify({ framegate_topics: [{ name: "audit", age_ms_max }] });
    await clients.admin("POST", "topics?vhost=copy", { name: "audit", age_ms_max: 1000 });
    await ui.go("definitions?tab=vhost&vhost=copy");
    await choose(topic(1000));
    await ui.expectText("No differences");
    await choose(topic(90000));
    await ui.expectText("age_ms_max: 1000 → 90000", changes(ui));
    await assertLayout(ui, "definitions-differences");
    await ui.act("Import");
    assert.equal((await clients.admin("GET", "topics/audit?vhost=copy")).age_ms_max, 90000);
    await ui.go("definitions");
    assert.doesNotMatch(await download(), /argon2/);
    assert.match(await download("Export with secrets"), /argon2/);
  });

  await check("an import makes no change that its preview did not list", async () => {
    await ui.go("definitions?tab=vhost&vhost=copy");
    await choose(JSON.stringify({ framegate_topics: [{ name: "audit", age_ms_max: 90000 }] }));
    await ui.expectText("No differences");
    await clients.admin("PATCH", "topics/audit?vhost=copy", { age_ms_max: 500000 });
    await ui.begin("Import");
    await ui.expectRefusal(/has changed/);
    await ui.expectText("age_ms_max: 500000 → 90000", changes(ui));
    assert.equal((await clients.admin("GET", "topics/audit?vhost=copy")).age_ms_max, 500000);
  });
}

/** @type {(browser: import("playwright-core").Browser, home: string) => Promise<void>} */
export async function checkFirstImport(browser, home) {
  await check("an import into an empty server shows its report, although it ends the login", async () => {
    const gateway = new Gateway(`${home}/empty`, "");
    await gateway.start();
    const ui = await Console.open(browser, `http://${gateway.addresses.http}`);
    await ui.navigate("Definitions");
    const users = [{ name: "ann", password: "example", tags: ["administrator"] }];
    const permissions = [{ user: "ann", vhost: "/", configure: ".*", write: ".*", read: ".*" }];
    await chooseFile(ui, JSON.stringify({ users, permissions, queues: [{ vhost: "/", name: QUEUE }] }));
    await ui.act("Import");
    await ui.button("Log in").waitFor();
    await ui.expectText("create user ann", changes(ui));
    await assertLayout(ui, "definitions-first");
    await ui.submitLogin({ user: "ann", password: "example" });
    await ui.button("Log out", ui.page).click();
    await ui.button("Log in").waitFor();
    assert.equal(await changes(ui).count(), 0);
    await ui.close();
    await gateway.kill();
  });
}
