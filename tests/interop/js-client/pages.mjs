// What only a browser can show: cross-origin calls, cookies, `online`, compression, htmx and the manual's page.
/* global document, EventSource */
import assert from "node:assert/strict";
import fs from "node:fs";
import { openPage, startApp, TRANSPORTS } from "./apps.mjs";
import { check, eventually } from "./harness.mjs";
import { Network } from "./network.mjs";
import { ADMIN, Server, sign } from "./server.mjs";
import { until } from "./session.mjs";
import { Site } from "./site.mjs";

export const COOKIE = "session";

/** Sets a login cookie that the browser sends as widely as it allows, so that only the server protects it. */
function setCookie(page, topic, seconds) {
  const value = sign("visitor", [`read:topic:${topic}`, `write:topic:${topic}`], { seconds });
  return page
    .context()
    .addCookies([
      { name: COOKIE, value, domain: "127.0.0.1", path: "/", httpOnly: true, secure: true, sameSite: "None" },
    ]);
}

/** Runs in a page. */
async function useEveryMethod([url, options, topic]) {
  const { Client } = await import(`${url}/v1/client.js`);
  const client = new Client(options);
  const first = (start) => new Promise((resolve) => start(resolve));
  await client.publish(topic, 1);
  await client.publish(topic, 2);
  const last = await first((resolve) => client.subscribe(topic, resolve, { from: "last_per_topic" }));
  const sync = await first((resolve) => client.subscribe(topic, () => {}, { onPresence: resolve }));
  const { next } = await client.history(topic, { limit: 1 });
  const { userCount } = await client.presence(topic);
  const consumer = client.consume({ topic, group: "g" }, async (event, delivery) => {
    await delivery.ack();
    await client.reply(event, event.data + 1);
  });
  await consumer.ready;
  const reply = await client.request(topic, 41);
  client.close();
  return [client.transport, last.data, sync.change, next, userCount, reply.data];
}

/** Runs in a page of another site, and returns what each way of reading yielded. */
async function tryToUseCookie([url, topic]) {
  const include = { credentials: "include" };
  const outcome = (promise) =>
    promise.then(
      (response) => (response.ok ? "read" : "refused"),
      () => "refused",
    );
  const history = await outcome(fetch(`${url}/v1/topics/${topic}/history`, include));
  const events = `${url}/v1/topics/${topic}/events`;
  await outcome(fetch(events, { ...include, method: "POST", body: "forged by fetch" }));
  await outcome(
    fetch(events, {
      ...include,
      method: "POST",
      body: "forged without CORS",
      mode: "no-cors",
      referrerPolicy: "no-referrer",
    }),
  );
  await outcome(
    fetch(events, { ...include, method: "POST", body: "forged with a header", headers: { "x-requested-with": "x" } }),
  );
  const stream = await new Promise((resolve) => {
    const source = new EventSource(`${url}/v1/sse?topic=${topic}&from=earliest`, { withCredentials: true });
    source.onopen = source.onerror = ({ type }) => (source.close(), resolve(type === "open" ? "read" : "refused"));
  });
  const socket = await new Promise((resolve) => {
    const socket = new WebSocket(`${url.replace("http", "ws")}/v1/ws`);
    const event = { specversion: "1.0", id: "1", source: "/", type: "t", data: "forged by WebSocket" };
    socket.onopen = () =>
      socket.send(
        JSON.stringify([
          { op: "publish", id: 1, topic, event },
          { op: "history", id: 2, topic },
        ]),
      );
    socket.onmessage = ({ data }) =>
      JSON.parse(data).id === 2 && resolve(JSON.parse(data).op === "ok" ? "read" : "refused");
    socket.onclose = () => resolve("refused");
  });
  document.body.innerHTML = `<form method="post" enctype="text/plain" action="${events}"><button name="forged">Send</button></form>`;
  return { history, stream, socket };
}

export async function checkPages(context) {
  const { browser, site, server, admin, home, root } = context;
  const stored = async (topic) => (await admin.history(topic)).events.map(({ data }) => data);
  const inPage = (name, run) =>
    check(`Chromium: ${name}`, async () => {
      const page = await openPage(browser, site.url);
      try {
        await run(page);
        assert.deepEqual(page.errors, []);
      } finally {
        await page.context().close();
      }
    });

  for (const transport of TRANSPORTS) {
    await inPage(`every method works across origins over ${transport}`, async (page) => {
      // WebSocket is the default.
      const options = { token: ADMIN, transport: transport === "sse" ? transport : undefined };
      const results = await page.evaluate(useEveryMethod, [server.url, options, `methods-${transport}`]);
      assert.deepEqual(results, [transport, 2, "sync", "offset:1", 1, 42]);
    });

    await inPage(`a listed origin logs in with a cookie over ${transport}, and renews it`, async (page) => {
      const topic = `cookie-${transport}`;
      // The first cookie has expired. The second expires after the third is set, and the third stays valid.
      const lifetimes = [-600, 3, 3600];
      await page.exposeFunction("renewCookie", () => setCookie(page, topic, lifetimes.shift()));
      await page.evaluate(
        async ([url, transport, topic]) => {
          const { Client } = await import(`${url}/v1/client.js`);
          globalThis.client = new Client({ transport, cookies: true, token: () => globalThis.renewCookie() });
          globalThis.received = [];
          await globalThis.client.subscribe(topic, (event) =>
            globalThis.received.push([event.data, event.framegateuser]),
          ).ready;
        },
        [server.url, transport, topic],
      );
      await until(() => lifetimes, []);
      await page.evaluate((topic) => globalThis.client.publish(topic, "mine"), topic);
      await until(() => page.evaluate(() => globalThis.received), [["mine", "jwt:visitor"]]);
    });

    await check(`Chromium: the event online ends the wait for the next attempt over ${transport}`, async () => {
      const network = await Network.open(server);
      const options = { user: "online", backoff: { min: 1e9, max: 1e9 } };
      const app = await startApp(context, { runtime: "Chromium", transport }, network.url, options);
      await app.call("join", "own", app.user);
      await app.call("ready", "own");
      network.reset();
      await until(async () => (await app.call("log")).state, "reconnecting");
      await app.page.context().setOffline(true);
      await until(() => app.page.evaluate(() => navigator.onLine), false);
      await admin.publish(app.user, "missed");
      await app.page.context().setOffline(false);
      await until(async () => (await app.call("log")).received.own, ["missed"]);
      await app.page.context().close();
    });

    await check(`Chromium: a cached page leaves its room over ${transport}, and resumes when it returns`, async () => {
      const app = await startApp(context, { runtime: "Chromium", transport }, server.url, { user: "cached" });
      const present = (count) => until(async () => (await admin.presence(app.user)).subscribers, count);
      await app.call("join", "own", app.user);
      await app.call("ready", "own");
      // Playwright loses track of a restored page, so this uses the DevTools protocol.
      const tools = await app.page.context().newCDPSession(app.page);
      const evaluate = async (expression) => (await tools.send("Runtime.evaluate", { expression })).result.value;
      await app.page.goto(`${site.url}/?elsewhere`);
      await present(0);
      await admin.publish(app.user, "missed");
      await evaluate("history.back()");
      await until(() => evaluate("app.log().received.own.join()"), "missed");
      await present(1);
      await app.page.context().close();
    });
  }

  await check("Chromium: the client uses SSE behind a proxy that does not upgrade", async () => {
    const network = Object.assign(await Network.open(server), { upgrades: "stripped" });
    const app = await startApp(context, { runtime: "Chromium" }, network.url, { user: "fallback" });
    await app.call("join", "own", app.user);
    await until(async () => (await app.call("log")).states, ["connecting", "connected"]);
    await admin.publish(app.user, 1);
    await until(async () => (await app.call("log")).received.own, [1]);
    assert.equal((await app.call("log")).transport, "sse");
    await app.page.context().close();
  });

  const other = await Site.open();
  const strangers = {
    "an unlisted origin of the same site": other.url,
    "another site": other.url.replace("127.0.0.1", "localhost"),
  };
  for (const [name, origin] of Object.entries(strangers)) {
    await inPage(`a page of ${name} cannot use the visitor's cookie`, async (page) => {
      const [network, topic] = [await Network.open(server), `private-${origin.includes("localhost")}`];
      await admin.publish(topic, "secret");
      await setCookie(page, topic);
      const attempt = async (from) => {
        await page.goto(from);
        const results = await page.evaluate(tryToUseCookie, [network.url, topic]);
        const [response] = await Promise.all([page.waitForResponse(/\/events$/), page.getByRole("button").click()]);
        await page.waitForURL(/\/events$/);
        return { ...results, form: response.ok() ? "stored" : "refused" };
      };
      assert.deepEqual(await attempt(origin), {
        history: "refused",
        stream: "refused",
        socket: "refused",
        form: "refused",
      });
      assert.deepEqual(await stored(topic), ["secret"]);
      assert.match(network.sent, new RegExp(`^cookie: ${COOKIE}=`, "im"), "the browser never sent the cookie");
      // The same attempts succeed from the listed origin, so only the origin made them fail.
      assert.deepEqual(await attempt(site.url), { history: "read", stream: "read", socket: "read", form: "stored" });
    });
  }

  await inPage("WebSocket messages are compressed", async (page) => {
    const network = await Network.open(server);
    const text = "a line that compresses well\n".repeat(10_000);
    for (const data of [text, "short", text]) await admin.publish("public.compressed", data);
    await page.evaluate(async (url) => (globalThis.Client = (await import(`${url}/v1/client.js`)).Client), server.url);
    network.responses = "";
    const received = await page.evaluate(
      (url) =>
        new Promise((resolve, onError) => {
          const received = [];
          const handler = ({ data }) => received.push(data) === 3 && resolve(received);
          new globalThis.Client({ url, onError }).subscribe("public.compressed", handler, { from: "earliest" });
        }),
      network.url,
    );
    assert.ok(`${received}` === `${[text, "short", text]}`, "the events differ");
    assert.match(network.responses, /^sec-websocket-extensions: permessage-deflate/im);
    assert.ok(network.receivedBytes < text.length / 4, `${network.receivedBytes} bytes`);
    assert.equal(network.streams, 1);
  });

  const examples = fs.readFileSync(`${root}/docs/protocols/subscriptions.md`, "utf8").match(/(?<=```html\n)[^`]*/g);
  for (const [index, htmx] of ["htmx4", "htmx"].entries()) {
    await inPage(`the manual's example for ${htmx} swaps bare data into a page of another origin`, async (page) => {
      const topic = `public.${htmx}`;
      const example = examples[index]
        .replace("http://127.0.0.1:8080", server.url)
        .replace("topic=orders", `topic=${topic}&from=earliest`);
      const scripts = `<script src="/${htmx}.js"></script><script src="/${htmx}-sse.js"></script>`;
      site.pages.set(`/${htmx}`, `<!doctype html>${example}${scripts}`);
      const publish = (html) => admin.publish(topic, html, { attributes: { datacontenttype: "text/html" } });
      await publish('<li class="first">one</li>');
      await page.goto(`${site.url}/${htmx}`);
      await page.locator("li.first").waitFor();
      await publish("<li>two\n<b>lines</b></li>");
      await until(() => page.locator("li").allTextContents(), ["one", "two\nlines"]);
    });
  }

  await inPage("the manual's page works with the default settings", async (page) => {
    const plain = await new Server(`${home}/plain`, "").start();
    const [, html] = /```html\n(.*?)```/s.exec(fs.readFileSync(`${root}/docs/guides/javascript.md`, "utf8"));
    site.pages.set("/chat", html.replace("http://127.0.0.1:8080", plain.url));
    await page.goto(`${site.url}/chat`);
    await page.getByText("connected").waitFor();
    await page.getByRole("textbox").fill("<b>hello</b>");
    await page.getByRole("button").click();
    await until(() => page.locator("li").allTextContents(), ["<b>hello</b>"]);
    await page.reload();
    await eventually(async () => assert.deepEqual(await page.locator("li").allTextContents(), ["<b>hello</b>"]));
  });
}
