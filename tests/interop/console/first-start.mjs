// A server without users: an alarm, a restart under an open dialog, and its first administrator.
import assert from "node:assert/strict";
import amqplib from "amqplib";
import { Console } from "./browser.mjs";
import { check, eventually } from "./harness.mjs";
import { assertLayout } from "./pages.mjs";
import { Gateway } from "./processes.mjs";

/** @type {(browser: import("playwright-core").Browser, home: string) => Promise<void>} */
export async function checkFirstStart(browser, home) {
  const gateway = new Gateway(`${home}/first`, `limits.disk_free_min_bytes = ${2 ** 40}`);
  await gateway.start();
  const ui = await Console.open(browser, `http://${gateway.addresses.http}`);
  const restart = async () => {
    await gateway.kill();
    await gateway.start();
  };

  await check("a disk alarm appears on the overview, the nodes and the problems, until it ends", async () => {
    await ui.expectText("Alarm disk_low", ui.main.getByRole("alert"));
    await ui.expectRow("Nodes", { State: "1 alarm" });
    await ui.expectRow("Problems", { Reason: "publishers_blocked" });
    await assertLayout(ui, "alarm");
    gateway.configure("");
    await restart();
    await ui.expectRow("Nodes", { State: "healthy" });
    await ui.main.getByRole("alert").first().waitFor({ state: "detached" });
  });

  await check("a Close dialog that stays open over a restart closes no other client", async () => {
    const connect = async (name) => {
      const options = { clientProperties: { connection_name: name } };
      (await amqplib.connect(`amqp://${gateway.addresses.amqp}?heartbeat=0`, options)).on("error", () => {});
    };
    const listed = async () => {
      const response = await fetch(`${ui.url}/admin/v1/connections?clients_only=true`);
      return (await response.json()).connections.map(({ name }) => name);
    };
    await connect("earlier");
    await ui.go("connections");
    await ui.begin(ui.button("Close", ui.rows("Connections")));
    await restart();
    // One of them is likely to get the earlier client's id.
    const names = ["a", "b", "c", "d", "e", "f"];
    for (const name of names) await connect(name);
    await ui.expectRefusal(/Nothing was done/);
    await eventually(async () => assert.deepEqual(await listed(), names));
  });

  await check("the first administrator can log in, and may enter every vhost", async () => {
    await fetch(`${ui.url}/admin/v1/vhosts/shop`, { method: "PUT" });
    await ui.go("users");
    await ui.begin("New user", { Name: "ops:admin", Password: "secret" });
    await ui.expectRefusal(/must have no colon/);
    await ui.act("New user", { Name: "ops", Password: "secret" });
    await ui.page.reload();
    await ui.heading("ops").waitFor();
    assert.deepEqual(await ui.page.getByLabel("Vhost").locator("option").allTextContents(), ["/", "shop"]);
    await ui.close();
  });
  await gateway.kill();
}
