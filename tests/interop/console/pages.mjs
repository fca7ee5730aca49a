// What holds for every page: text stays text, it is accessible, fits a phone, and has all of its states.
/* global document, innerWidth, axe */
import assert from "node:assert/strict";
import axeCore from "axe-core";
import { DESKTOP, PHONE } from "./browser.mjs";
import { EMPTY_VHOST, MARKUP } from "./fixture.mjs";
import { check, eventually } from "./harness.mjs";

/** @typedef {import("./browser.mjs").Console} Console */
/** @typedef {import("./fixture.mjs").PageSpec} PageSpec */

/** The pages that, between them, use every colour. */
const DARK_PAGES = ["overview", "flow", "job", "connections"];
/** Everything but `whoami`, without which there is no page at all. */
const PAGE_DATA = /\/admin\/v1\/(?!whoami)/;

/** @param {Console} ui */
export async function assertAccessible(ui) {
  if (await ui.page.evaluate(() => typeof axe === "undefined")) await ui.page.evaluate(axeCore.source);
  const violations = async () => {
    const results = await axe.run({ preload: false, resultTypes: ["violations"] });
    return results.violations
      .filter(({ impact }) => impact === "serious" || impact === "critical")
      .map(({ id, nodes }) => `${id}: ${nodes[0].html} ${nodes[0].failureSummary}`);
  };
  // A poll can replace elements while axe is reading them.
  await eventually(async () => assert.deepEqual(await ui.page.evaluate(violations), []));
}

/** @type {(ui: Console, name: string) => Promise<void>} */
export async function screenshot(ui, name) {
  const folder = process.env.SCREENSHOTS;
  if (folder) await ui.page.screenshot({ path: `${folder}/${name}.png`, fullPage: true });
}

/** @type {(ui: Console, name: string) => Promise<void>} */
export async function assertLayout(ui, name) {
  await assertAccessible(ui);
  await screenshot(ui, `${name}-desktop`);
  await ui.page.setViewportSize(PHONE);
  try {
    // Only the flow diagram may scroll sideways. Charts follow a resize after the next frame.
    const overflowing = () =>
      Array.from(document.querySelectorAll("body *:not(.flow *)"))
        .filter((element) => element.getBoundingClientRect().right > innerWidth + 0.5)
        .map((element) => element.outerHTML.slice(0, 100));
    await eventually(async () => assert.deepEqual((await ui.page.evaluate(overflowing)).slice(0, 3), []));
    await screenshot(ui, `${name}-phone`);
  } finally {
    await ui.page.setViewportSize(DESKTOP);
  }
}

/** @type {(ui: Console, pages: PageSpec[]) => Promise<void>} */
async function checkStates(ui, pages) {
  const problem = { status: 500, json: { status: 500, code: "internal", detail: `failed ${MARKUP}` } };
  const faults = {
    loading: () => {},
    error: (route) => route.fulfill(problem),
    disconnected: (route) => route.abort(),
  };
  for (const [state, fault] of Object.entries(faults)) {
    await check(`every page has the state "${state}"`, async () => {
      await ui.page.route(PAGE_DATA, fault);
      try {
        for (const { name, path } of pages) {
          const text = await ui.go(path, state);
          if (state === "error") assert.ok(text.includes(problem.json.detail), `${name}: ${text}`);
          if (name === "queues") await screenshot(ui, `state-${state}`);
        }
      } finally {
        await ui.page.unrouteAll({ behavior: "ignoreErrors" });
      }
    });
  }

  await check("a page recovers by itself when the server answers again", async () => {
    await ui.rows("Vhosts").first().waitFor();
  });

  await check('every list has the state "empty"', async () => {
    for (const { name, path } of pages.filter((page) => page.canBeEmpty)) {
      await ui.go(`${path}${path.includes("?") ? "&" : "?"}vhost=${EMPTY_VHOST}`, "empty");
      await ui.loaded();
      if (name === "queues" || name === "overview") await screenshot(ui, `state-empty-${name}`);
    }
    await ui.go("exchanges?search=nothing");
    await ui.expectText("No exchanges match “nothing”");
  });

  await check("a missing object and a name that a URL cannot hold are explained", async () => {
    await ui.go("queues/missing");
    await ui.expectText(/'missing' does not exist/);
    await ui.go("agents/missing");
    await ui.expectText("Not found");
    await ui.go("queues/..");
    await ui.expectText("A browser cannot address the name");
  });
}

/** @type {(ui: Console, pages: PageSpec[]) => Promise<void>} */
async function checkAppearance(ui, pages) {
  await check("the dark theme is accessible, and survives a reload", async () => {
    const background = () =>
      ui.page.evaluate(() => globalThis.getComputedStyle(document.body).backgroundColor);
    const light = await background();
    await ui.page.getByRole("button", { name: "Use the dark theme" }).click();
    await ui.page.reload();
    await ui.page.getByRole("button", { name: "Use the light theme" }).waitFor();
    assert.notEqual(await background(), light);
    for (const { name, path } of pages.filter((page) => DARK_PAGES.includes(page.name))) {
      await ui.go(path);
      await ui.loaded();
      await assertAccessible(ui);
      await screenshot(ui, `${name}-dark`);
    }
    await ui.page.getByRole("button", { name: "Use the light theme" }).click();
  });

  await check("a dialog is accessible and fits a phone", async () => {
    await ui.go("queues");
    await ui.button("New queue").click();
    await ui.dialog.waitFor();
    await assertLayout(ui, "dialog");
    await ui.page.keyboard.press("Escape");
  });

  await check("on a phone, the menu leads to a page", async () => {
    await ui.page.setViewportSize(PHONE);
    await ui.page.getByRole("button", { name: "Menu" }).click();
    await ui.link("Topics", ui.dialog).waitFor();
    await screenshot(ui, "menu-phone");
    await ui.navigate("Topics");
    await ui.dialog.waitFor({ state: "detached" });
    await ui.page.setViewportSize(DESKTOP);
  });
}

/** @type {(ui: Console, clients: import("./clients.mjs").Clients) => Promise<void>} */
async function checkContent(ui, clients) {
  await check("the overview charts the server's history and shows traffic by protocol", async () => {
    await ui.go("overview");
    for (const label of ["message rates", "backlog"]) {
      await ui.main
        .getByRole("img", { name: `Chart: ${label}` })
        .locator("canvas")
        .waitFor();
    }
    // Traffic before the first sample is not in the history.
    await eventually(async () => {
      await clients.publish("ticks", crypto.randomUUID(), 1);
      assert.equal(await ui.rows("Traffic by protocol").filter({ hasText: "cloudevents" }).count(), 1);
    });
    await ui.expectRow("Nodes", { State: "healthy" });
  });

  await check("an engine's outage appears on the overview", async () => {
    const partitions = [{ lag: 7, paused: null, read_per_second: 0, sent_per_second: 0 }];
    const engines = [{ name: "main", kind: "kafka", available: false, error: "timed out", partitions }];
    await ui.page.route(/\/v1\/engines/, (route) => route.fulfill({ json: { engines } }));
    await ui.go("overview");
    await ui.expectRow("Topic engines", { Engine: "main", State: "unavailable timed out", Lag: "7" });
    await screenshot(ui, "engine");
    await ui.page.unrouteAll({ behavior: "ignoreErrors" });
  });

  await check("an edge and a missing NATS replica appear on the cluster's page", async () => {
    const json = await clients.admin("GET", "nodes");
    const nats = { replicas: 3, replicas_current: 2, servers: 3, servers_connected: 3 };
    json.nodes.push({ ...json.nodes[0], name: "e0", role: "edge", shards: [] });
    const unreachable = [{ node: "g2", address: "g2:7400", error: "timed out" }];
    json.nodes[0].redundancy = [{ shard: 0, standbys: 1, unreachable, degraded: true, ...nats }];
    await ui.page.route(/\/v1\/nodes/, (route) => route.fulfill({ json }));
    await ui.go("cluster");
    await ui.expectRow("Nodes", { Node: json.nodes[0].name, State: "degraded" });
    await ui.expectRow("Nodes", { Node: "e0", State: "edge" });
    await ui.expectRow("Redundancy", { Shard: "#0", Standbys: "1", "NATS replicas": "2 of 3" });
    await ui.expectRow("Redundancy", { Shard: "#0", "Unreachable standbys": "g2 at g2:7400" });
    await ui.page.unrouteAll({ behavior: "ignoreErrors" });
  });

  await check("a webhook shows its attempts, and is paused", async () => {
    await clients.publish(MARKUP, "hooked", 1);
    await ui.go("webhooks");
    await ui.rows("Webhooks").getByRole("link").click();
    await ui.expectRow("Attempts", { Outcome: "delivered", Response: "200" });
    await ui.button("Pause").click();
    await ui.button("Resume").waitFor();
    assert.equal((await clients.admin("GET", "webhooks")).webhooks[0].state, "paused");
  });

  await check("a webhook is created, shows its next attempt, and is repaired and retried at once", async () => {
    const sink = (await clients.admin("GET", "webhooks")).webhooks[0].url;
    await ui.go("webhooks");
    await ui.button("New webhook").click();
    const fields = { "Topic or pattern": "repaired", URL: sink.replace("/hook", "/typo"), Id: "repaired" };
    await ui.fill(fields, ui.dialog);
    await ui.dialog.getByLabel("Ask the receiver for its consent").uncheck();
    await ui.dialog.getByRole("button", { name: "Create" }).click();
    await ui.expectText("whsec_", ui.dialog);
    await ui.dialog.getByRole("button", { name: "Done" }).click();
    await clients.http("PATCH", "v1/subscriptions/repaired", { retry: { scheduleMs: [3_600_000] } });
    await clients.publish("repaired", "late", 1);
    await ui.go("webhooks/repaired");
    await ui.expectRow("Attempts", { Outcome: "retry", Response: "400" });
    await ui.act("Edit", { URL: sink, "Most concurrent requests": "2" });
    await ui.heading(sink).waitFor();
    assert.equal((await clients.http("GET", "v1/subscriptions/repaired")).maxInflight, 2);
    await assertLayout(ui, "webhook-waiting");
    await ui.button("Retry now").click();
    await ui.expectRow("Attempts", { Outcome: "delivered", Attempt: "2" });
    await ui.button("Send again").first().click();
    await ui.expectValue("Delivered since start", "2");
    await clients.http("DELETE", "v1/subscriptions/repaired");
  });

  await check("a webhook whose receiver refuses its events is shown as failing", async () => {
    const sink = (await clients.admin("GET", "webhooks")).webhooks[0].url.replace("/hook", "/wrong");
    const subscription = { sink, handshake: false, config: { topic: MARKUP }, retry: { maxAttempts: 1 } };
    const { id } = await clients.http("POST", "v1/subscriptions", subscription);
    await clients.publish(MARKUP, "refused", 1);
    await ui.go("webhooks");
    await ui.expectRow("Webhooks", { State: "failing", "Delivered since start": "0", Failed: "1" });
    await assertLayout(ui, "webhooks-failing");
    await ui.link(sink).click();
    await ui.expectText("The latest request failed: HTTP status 400");
    await ui.expectRow("Dead letters", { Reason: "delivery_limit", Attempts: "1" });
    await assertLayout(ui, "webhook-failing");
    await clients.http("POST", `v1/subscriptions/${id}/pause`);
    await ui.go(`webhooks/${id}`);
    await ui.act("Resend dead letters");
    await ui.expectText("Dead letters that are pending again: 1.", ui.page.locator("body"));
    await ui.expectValue("Pending", "1");
    await clients.http("DELETE", `v1/subscriptions/${id}`);
  });

  await check("a group shows its blocked keys, gets a delivery limit, and resends and discards its dead letters", async () => {
    const events = "v1/topics/ledger.*/events?group=posting&distribution=ordered";
    await clients.http("GET", events);
    for (const data of [`poison ${MARKUP}`, "next"]) {
      const message = { key: "ledger.eu", data, headers: { partitionkey: MARKUP } };
      await clients.admin("POST", "exchanges/amq.topic/publish", message);
    }
    /** @type {(outcome: object) => Promise<void>} */
    const fail = async (outcome) => {
      const [{ framegateackid: id }] = await clients.http("GET", `${events}&wait=20`);
      await clients.http("POST", "v1/acks", { nacks: [{ id, ...outcome }] });
    };
    await fail({ delay: 1 });
    await ui.go("topics?tab=groups");
    await ui.expectRow("Consumer groups", { Group: "posting", Topic: "ledger.*", Distribution: "ordered" });
    await ui.link("posting").click();
    await ui.expectRow("Blocked keys", { Key: MARKUP, Attempts: "1", "Waiting events": "1" });
    await ui.act("Retries", { "Delivery limit": "2", "Retry schedule (ms)": "60000, 3600000" });
    await ui.expectValue("Retry schedule", "1 min, 1 h");
    await fail({});
    await fail({ delay: 1 });
    await ui.expectRow("Dead letters", { Payload: `poison ${MARKUP}`, Reason: "delivery_limit", Attempts: "2" });
    await assertLayout(ui, "group-failing");
    await ui.act("Resend dead letters");
    await ui.expectValue("Lag", "2");
    await fail({ requeue: false });
    await ui.expectRow("Dead letters", { Payload: "next", Reason: "rejected" });
    await ui.act("Discard dead letters");
    await ui.expectValue("Dead letters", "0");
    await clients.admin("DELETE", "topics/ledger.*/groups/posting");
  });

  await check("listeners, agents and their tasks are listed", async () => {
    await ui.go("cluster");
    for (const name of ["http", "messagex"]) {
      await ui.expectRow("Listeners", { Listener: name, Address: clients.server.addresses[name] });
    }
    await ui.navigate("Agents");
    await ui.expectRow("Agents", { Name: "teller", "Open tasks": "1" });
    await ui.link("teller").click();
    await ui.expectRow("Tasks", { Agent: "teller", State: "submitted" });
  });
}

/** @type {(ui: Console, clients: import("./clients.mjs").Clients, pages: PageSpec[]) => Promise<void>} */
export async function checkPages(ui, clients, pages) {
  for (const { name, path, hasMarkup } of pages) {
    await check(`the page "${name}" shows markup as text, is accessible and fits a phone`, async () => {
      await ui.go(path);
      await ui.loaded();
      if (hasMarkup) await ui.expectText(MARKUP);
      assert.equal(await ui.page.locator("img").count(), 0);
      await assertLayout(ui, name);
    });
  }
  await checkContent(ui, clients);
  await checkStates(ui, pages);
  await checkAppearance(ui, pages);
}
