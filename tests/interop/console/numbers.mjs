// Numbers that a double cannot hold pass through the console's forms and pages unchanged.
import assert from "node:assert/strict";
import { check, eventually } from "./harness.mjs";

const ID = "9007199254740993";
const DATA = String.raw`{"id":${ID},"list":[-${ID}${ID},0.1234567890123456789012,1.0,[],{}],"text":"\"7\\"}`;

/** @type {(ui: import("./browser.mjs").Console, clients: import("./clients.mjs").Clients) => Promise<void>} */
export async function checkNumbers(ui, clients) {
  /** @type {(path: string) => Promise<string>} */
  const read = async (path) =>
    (await fetch(`${clients.url}/${path}`, { headers: { authorization: `Bearer ${clients.token}` } })).text();

  await check("a job's numbers are stored and shown as they were typed", async () => {
    for (const [queue, data] of Object.entries({ "exact-object": DATA, "exact-number": ID })) {
      await ui.go("jobs");
      await ui.act("Add job", { Queue: queue, "Data (JSON)": data });
      await ui.go(`jobs/${queue}`);
      await ui.rows("Jobs").getByRole("link").click();
      assert.equal((await ui.card("Data").locator("pre").innerText()).replace(/\s/g, ""), data);
    }
  });

  await check("the playground publishes and shows exact numbers", async () => {
    await ui.go("playground");
    await ui.fill({ Topics: "exact.events", Topic: "exact.events" });
    await ui.button("Start both").click();
    await eventually(async () => assert.equal(await ui.main.getByText("live", { exact: true }).count(), 2));
    for (const data of [DATA, ID]) {
      await ui.fill({ "Data (JSON or text)": data });
      await ui.button("Publish").click();
      const shown = ui.main.locator("li.event").getByText(data, { exact: true });
      await eventually(async () => assert.equal(await shown.count(), 2));
      assert.ok((await read("v1/topics/exact.events/history")).includes(`"data":${data}`));
    }
  });

  await check("headers and binding arguments keep 64-bit integers, also when unbinding", async () => {
    const table = `{"id":${ID}}`;
    await clients.admin("POST", "queues", { name: "exact" });
    await ui.go("queues/exact");
    await ui.act("Publish", { Payload: "x", "Headers (JSON)": table });
    assert.ok((await read("admin/v1/queues/exact/messages")).includes(ID));
    await ui.act("Add binding", { Exchange: "amq.headers", "Arguments (JSON)": table });
    await ui.act(ui.button("Unbind", ui.rows("Bindings").filter({ hasText: table })));
    assert.equal((await clients.admin("GET", "bindings?exchange=amq.headers&queue=exact")).total, 0);
  });

  await check("editing a policy keeps its 64-bit integers", async () => {
    const definition = `{"max-length-bytes":${ID}}`;
    await ui.go("policies");
    await ui.act("New policy", { Name: "exact", Pattern: "^exact$", "Definition (JSON)": definition });
    await ui.expectValue("max-length-bytes", ID);
    await ui.act("Edit", { Priority: "1" });
    assert.ok((await read("admin/v1/policies/exact")).includes(definition));
  });

  await check("a number field refuses what it would round", async () => {
    await ui.go("queues");
    await assert.rejects(ui.act("New queue", { Name: "rounded", "Maximum length": ID }), /expected at most/);
    await ui.button("Cancel", ui.dialog).click();
  });
}
