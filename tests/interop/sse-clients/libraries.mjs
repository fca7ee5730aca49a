// The examples of docs/guides/sse-clients.md, as they are written.
import assert from "node:assert/strict";
import fs from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { build } from "esbuild";
import { check, eventually, WAIT_MS } from "./harness.mjs";
import { ADMIN, LOGINS, sign } from "./server.mjs";
import { logOf, serve, startServer, until } from "./support.mjs";
import { Guide, Reader } from "./tutorial.mjs";

const HTTPX_TIMEOUT_MS = 5000;
const SHORT_LIFETIME_S = 8;
const HTMX_SCRIPTS = {
  4: ["htmx4/dist/htmx.js", "htmx4/dist/ext/hx-sse.js"],
  2: ["htmx.org/dist/htmx.js", "htmx-ext-sse/dist/sse.js"],
};

/** An application's web server, and its own framegate. */
class Application {
  /** The page at `/`. */
  html = "";
  /** The script at `/page.js`. */
  script = "";
  scope = "subscribe:topic:orders";
  lifetime = 3600;
  published = [];

  static async start(name, { home, browser, settings = "", cookie }) {
    const app = new Application();
    app.url = await serve((request, response) => {
      if (cookie && ["/", "/renew"].includes(request.url)) response.setHeader("set-cookie", cookie.replace("TOKEN", app.token()));
      if (request.url.endsWith(".js")) response.setHeader("content-type", "text/javascript");
      if (request.url.startsWith("/node_modules/")) return response.end(fs.readFileSync(import.meta.dirname + request.url));
      response.end({ "/": `<!doctype html>${app.html}`, "/page.js": app.script, "/token": app.token() }[request.url]);
    });
    app.framegate = await startServer(`${home}/${name}`, `${LOGINS}\n${settings.replace("https://app.example.org", app.url)}`);
    app.framegate.network.responses = "";
    app.reader = new Reader(`${home}/${name}`, await browser.newContext());
    app.reader.profile.setDefaultTimeout(WAIT_MS);
    return app;
  }

  token() {
    return sign("ann", [this.scope], { seconds: this.lifetime });
  }

  /** Points an example at this framegate. */
  adapt(code) {
    return code.replace(/http:\/\/127.0.0.1:8080|https:\/\/events.example.org/, this.framegate.network.url);
  }

  hasSent(text) {
    return eventually(() => assert.ok(this.framegate.network.responses.includes(text), `the server did not send ${text}`));
  }

  async publish(text, isHtml) {
    const headers = { authorization: `Bearer ${ADMIN}`, "content-type": isHtml ? "text/html" : "application/json" };
    const body = isHtml ? `<li>${text}</li>` : JSON.stringify(text);
    const response = await fetch(`${this.framegate.server.url}/v1/topics/orders/events`, { method: "POST", headers, body });
    assert.equal(response.status, 202);
    this.published.push(text);
  }

  /** Restarts framegate twice. Each time, it publishes before the client can reconnect, so the client needs its cursor. */
  async assertResumes(received, isHtml = false) {
    const { network, start, stop } = this.framegate;
    for (const signal of ["SIGTERM", "SIGKILL"]) {
      network.isRefusing = true;
      await stop(signal);
      await start();
      await this.publish(`missed after ${signal}`, isHtml);
      network.isRefusing = false;
      await until(received, this.published);
      await this.publish(`live after ${signal}`, isHtml);
      await until(received, this.published);
    }
    assert.deepEqual(this.reader.errors, []);
  }

  /** Waits until the first stream's token expires, and publishes while the client is disconnected. */
  async expireToken(isHtml = false) {
    await this.hasSent('"subscribed":true');
    this.lifetime = 3600;
    await this.hasSent("token_expired");
    await this.publish("after the expiry", isHtml);
  }
}

async function checkFetchEventSource(context, example) {
  const app = await Application.start("fetch-event-source", context);
  const stdin = { contents: app.adapt(example), resolveDir: import.meta.dirname };
  app.script = (await build({ stdin, bundle: true, format: "esm", write: false })).outputFiles[0].text;
  app.html = '<script type="module" src="/page.js"></script>';

  await check("fetch-event-source resumes after an expired token, SIGTERM and kill -9", async () => {
    app.lifetime = SHORT_LIFETIME_S;
    const page = await app.reader.open(app.url);
    const log = logOf(page);
    await app.expireToken();
    await until(() => log, app.published);
    await app.assertResumes(() => log);
    await page.close();
  });

  await check("fetch-event-source stops when the topic is forbidden", async () => {
    app.scope = "subscribe:topic:other";
    await app.reader.open(app.url);
    await until(() => app.reader.errors, ["status 403"]);
  });
}

async function checkHttpx(context, example) {
  const app = await Application.start("httpx-sse", context);
  fs.writeFileSync(`${app.reader.directory}/orders.py`, app.adapt(example));
  const command = () => `export PYTHONPATH='${import.meta.dirname}/python' FRAMEGATE_TOKEN=${app.token()}\npython3 orders.py\n`;

  await check("httpx-sse outlasts a silence, and resumes after SIGTERM and kill -9", async () => {
    const program = app.reader.start(command());
    await app.hasSent('"subscribed":true');
    // With the default timeout, the example would have reconnected by then.
    await sleep(HTTPX_TIMEOUT_MS + 3000);
    assert.equal(app.framegate.network.streams, 1);
    await app.assertResumes(() => program.output.split("\n").slice(0, -1));
    program.stop();
  });

  await check("httpx-sse stops when the topic is forbidden", async () => {
    app.scope = "subscribe:topic:other";
    assert.match(await app.reader.run(command(), 1), /403 Forbidden/);
  });
}

function checkHtmx(context, version, example) {
  return check(`htmx ${version} with a login cookie resumes after an expired token, SIGTERM and kill -9`, async () => {
    const app = await Application.start(`htmx-${version}`, context);
    const scripts = HTMX_SCRIPTS[version].map((path) => `<script src="/node_modules/${path}"></script>`);
    app.html = app.adapt(example).replace("every 5m", "every 1s") + scripts.join("");
    app.lifetime = SHORT_LIFETIME_S;
    const page = await app.reader.open(app.url);
    const items = () => page.locator("li").allTextContents();
    await app.expireToken(true);
    await until(items, app.published);
    await app.assertResumes(items, true);
  });
}

export async function checkLibraries({ home, root, browser }) {
  const guide = new Guide(root, "sse-clients");
  const [javascript, python, settings] = ["js", "python", "toml"].map((language) => guide.next(language));
  // The test's pages and server share the host 127.0.0.1 in place of a domain.
  const cookie = guide.next("text").trim().replace("Set-Cookie: ", "").replace(" Domain=example.org;", "");
  const [htmx4, htmx2] = [guide.next("html"), guide.next("html")];
  assert.deepEqual(guide.blocks, []);
  await Promise.all([
    checkFetchEventSource({ home, browser }, javascript),
    checkHttpx({ home, browser }, python),
    checkHtmx({ home, browser, settings, cookie }, 4, htmx4),
    checkHtmx({ home, browser, settings, cookie }, 2, htmx2),
  ]);
}
