// Searching, retrying and counting the jobs of a queue.
import assert from "node:assert/strict";
import { MARKUP } from "./fixture.mjs";
import { check, eventually } from "./harness.mjs";
import { assertLayout } from "./pages.mjs";

/** @type {(ui: import("./browser.mjs").Console, clients: import("./clients.mjs").Clients) => Promise<void>} */
export async function checkJobs(ui, clients) {
  const search = (text) => ui.main.getByRole("searchbox").fill(text);
  const expectJobs = (ids) =>
    eventually(async () =>
      assert.deepEqual((await ui.rows("Jobs").getByRole("link").allInnerTexts()).sort(), ids),
    );
  const idsIn = async (state) =>
    (await clients.admin("GET", `job-queues/bills/jobs?state=${state}`)).jobs.map(({ id }) => id).sort();

  await check("jobs are found by id, name, error and data", async () => {
    for (const n of [1, 2, 3, 4, 5]) await clients.failJob("bills", `bill-${n}`, n < 3 ? MARKUP : "Timeout");
    await ui.go("jobs/bills?tab=failed");
    await search("BILL-4");
    await expectJobs(["bill-4"]);
    await search("welcome");
    await expectJobs(["bill-1", "bill-2", "bill-3", "bill-4", "bill-5"]);
    await search('{"text":"Timeout"}');
    await expectJobs(["bill-3", "bill-4", "bill-5"]);
    await search("nothing");
    await ui.expectText("No jobs match “nothing”");
    await search(MARKUP);
    await expectJobs(["bill-1", "bill-2"]);
    assert.equal(await ui.page.locator("img").count(), 0);
    await assertLayout(ui, "job-search");
  });

  await check("the failed jobs that match a search are retried at once", async () => {
    await ui.act("Retry matching");
    await ui.expectText("Retried 2 jobs.", ui.page);
    assert.deepEqual(await idsIn("waiting"), ["bill-1", "bill-2"]);
  });

  await check("retrying the matching jobs skips one that has completed since it was listed", async () => {
    await search("bill");
    await expectJobs(["bill-3", "bill-4", "bill-5"]);
    const stale = await clients.admin("GET", "job-queues/bills/jobs?etags=true");
    const { job } = await clients.jobs("GET", "queues/bills/jobs");
    await clients.jobs("POST", `jobs/${job.id}/ack`, {});
    stale.jobs = stale.jobs.filter(({ id, state }) => state === "failed" || id === job.id);
    await ui.page.route(/offset=0&max=1000/, (route) => route.fulfill({ json: stale }));
    await ui.act("Retry matching");
    await ui.page.unrouteAll({ behavior: "ignoreErrors" });
    await ui.expectText("Retried 3 jobs.", ui.page);
    assert.deepEqual([await idsIn("failed"), await idsIn("completed")], [[], [job.id]]);
  });

  await check("all failed jobs are retried at once", async () => {
    for (const id of ["fine-1", "fine-2"]) await clients.failJob("fines", id, "Timeout");
    await ui.go("jobs/fines?tab=failed");
    await ui.act("Retry all");
    await ui.expectText("Retried 2 jobs.", ui.page);
    assert.equal((await clients.admin("GET", "job-queues/fines")).waiting, 2);
  });

  await check("a search goes past what one request of the admin API examines", async () => {
    await clients.jobs("POST", "queues/many/jobs/bulk", { jobs: [{ data: {}, name: "oldest" }] });
    const jobs = Array.from({ length: 1000 }, () => ({ data: {}, name: "newer" }));
    for (let n = 0; n < 10; n += 1) await clients.jobs("POST", "queues/many/jobs/bulk", { jobs });
    await ui.go("jobs/many?search=oldest");
    await ui.expectRow("Jobs", { Name: "oldest" });
    await search("newer");
    await ui.button("Next").click();
    await ui.expectText("From match 51 of 1,000");
  });

  await check("completions are counted when a route's jobs are not kept", async () => {
    await clients.admin("POST", "routes", { name: "to-thumbs", from: "topic:photos", to: "jobs:thumbs" });
    for (const id of ["1", "2"]) {
      await clients.publish("photos", id, {});
      const { job } = await clients.jobs("GET", "queues/thumbs/jobs?timeout=30000");
      await clients.jobs("POST", `jobs/${encodeURIComponent(job.id)}/ack`, {});
    }
    await ui.go("jobs");
    await ui.link("2 completed in thumbs").click();
    await ui.link("Completed (2, 0 kept)").waitFor();
  });
}
