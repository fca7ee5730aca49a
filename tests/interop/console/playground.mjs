// The playground: publishing, both subscribers, and resuming after the server is killed.
/* global window */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { promisify } from "node:util";
import { MARKUP } from "./fixture.mjs";
import { check, eventually } from "./harness.mjs";
import { assertLayout, screenshot } from "./pages.mjs";

const FEEDS = ["Server-Sent Events", "WebSocket"];

/**
 * @param {import("./browser.mjs").Console} ui
 * @param {import("./clients.mjs").Clients} clients
 * @param {import("./server.mjs").Server} server
 */
export async function checkPlayground(ui, clients, server) {
  const feeds = FEEDS.map((title) => ui.card(title));
  const idsIn = (feed) =>
    feed.locator("li.event").evaluateAll((rows) => rows.map((row) => row.dataset.id).reverse());
  const expected = [];
  const publish = async (id, data = 1) => {
    await clients.publish("live.other", id, data);
    expected.push(id);
  };
  const expectState = async (state) => {
    for (const feed of feeds) await feed.getByRole("status").getByText(state, { exact: true }).waitFor();
  };
  const expectEvents = async () => {
    for (const feed of feeds) {
      await eventually(async () => assert.deepEqual(await idsIn(feed), expected));
      await ui.expectValue("Events", String(expected.length), feed);
      await ui.expectValue("Gaps", "0", feed);
    }
  };

  await check("both subscribers receive what the page and another client publish", async () => {
    await clients.admin("POST", "queues", { name: "live" });
    await clients.admin("POST", "bindings", { exchange: "amq.topic", queue: "live", key: "live.other" });
    await ui.go("playground");
    await ui.fill({ Topics: "live.#", Topic: "live.page", "Data (JSON or text)": '{"from": "page"}' });
    await ui.button("Start both").click();
    await expectState("live");
    await ui.button("Publish").click();
    await ui.expectText("Published 1 event");
    expected.push((await ui.main.locator("output").innerText()).split(" ").at(-1));
    await publish("other", MARKUP);
    await expectEvents();
    for (const feed of feeds) {
      assert.deepEqual(await feed.locator("li.event code").allInnerTexts(), [MARKUP, '{"from":"page"}']);
    }
    await assertLayout(ui, "playground");
  });

  await check("after kill -9 the page reconnects by itself, without a gap or a duplicate", async () => {
    // The page reads its stream with fetch, so this covers the browser's own client beside it.
    await ui.page.evaluate(
      (token) =>
        new Promise((resolve) => {
          window.ids = [];
          window.source = new window.EventSource(
            `v1/sse?topic=live.other&access_token=${encodeURIComponent(token)}`,
          );
          window.source.onmessage = (message) => window.ids.push(JSON.parse(message.data).id);
          window.source.addEventListener("framegate", resolve);
        }).then(() => {}),
      clients.token,
    );
    const before = expected.length;

    await server.kill();
    await expectState("reconnecting");
    await ui.expectText("Disconnected.");
    await screenshot(ui, "state-offline");
    await server.start();
    // Some events arrive before the subscribers are back, and some afterwards.
    for (let n = 0; n < 10; n += 1) await publish(`during-${n}`);
    await expectState("live");
    await publish("after");
    await expectEvents();
    for (const feed of feeds) {
      assert.notEqual(await feed.locator('dt:text-is("Reconnects") + dd').innerText(), "0");
    }
    await eventually(async () =>
      assert.deepEqual(await ui.page.evaluate(() => window.ids), expected.slice(before)),
    );
    await ui.page.evaluate(() => window.source.close());
    await ui.main.getByText("Disconnected.").waitFor({ state: "detached" });
  });

  await check("a series of events arrives in order over both transports", async () => {
    await ui.fill({ Events: "25" }, ui.card("Publish"));
    await ui.button("Publish").click();
    for (const feed of feeds) await ui.expectValue("Events", String(expected.length + 25), feed);
    expected.push(...new Set((await idsIn(feeds[0])).slice(-25)));
    await expectEvents();
    await ui.expectText("Published 25 events");
  });

  await check("a missing sequence number counts as a gap", async () => {
    for (const consoleseq of [1, 4]) {
      await clients.publish("live.gap", `seq-${consoleseq}`, 1, {
        source: "/framegate/console/x",
        consoleseq,
      });
    }
    for (const feed of feeds) {
      await ui.expectValue("Gaps", "1", feed);
      await ui.expectText("Events 2 to 3 of /framegate/console/x are missing.", feed);
    }
  });

  await check("the server's refusal of a publish is shown", async () => {
    await ui.fill({ Topic: "a.*" });
    await ui.button("Publish").click();
    await ui.expectText(/Failed after 0 events: .*wildcard/);
  });

  await check("the copied curl command publishes the form's data unchanged", async () => {
    const data = "it's $HOME";
    await ui.fill({ Topic: "live.curl", "Data (JSON or text)": data });
    await ui.expectText("live.curl", ui.card("Client snippets"));
    await ui.page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
    await ui.button("Copy").click();
    await ui.button("Copied").waitFor();
    const [, command] = (await ui.page.evaluate(() => navigator.clipboard.readText())).split("# Publish");
    const env = {
      PATH: process.env.PATH,
      FRAMEGATE_TOKEN: clients.token,
      CURL_CA_BUNDLE: process.env.NODE_EXTRA_CA_CERTS,
    };
    await promisify(execFile)("sh", ["-c", command], { env });
    for (const feed of feeds) await ui.expectText(data, feed);
  });

  await check("the subscribers stop, and a refused subscription is not retried", async () => {
    for (const feed of feeds) await ui.button("Stop", feed).click();
    await expectState("off");
    await eventually(async () => {
      const { topics } = await clients.admin("GET", "topics?search=live.");
      assert.deepEqual(
        topics.filter((topic) => topic.subscribers > 0),
        [],
      );
    });
    await ui.fill({ Topics: "x".repeat(300) });
    await ui.button("Start both").click();
    await expectState("failed");
  });

  await check("the lists show what was stored across the restart", async () => {
    await ui.navigate("Topics");
    await ui.expectRow("Topics", { Name: "live.other", Events: "12" });
    await ui.navigate("Queues");
    await ui.expectRow("Queues", { Name: "live", Messages: "12" });
  });
}
