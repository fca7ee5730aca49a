// The manual's recipes for React and htmx, as they are written.
/* global document */
import assert from "node:assert/strict";
import fs from "node:fs";
import { createRequire } from "node:module";
import { openPage } from "./apps.mjs";
import { check } from "./harness.mjs";
import { Network } from "./network.mjs";
import { ADMIN, LOGINS, roomScopes, Server, sign } from "./server.mjs";
import { until } from "./session.mjs";
import { Site } from "./site.mjs";

const RENDER = `
  import { StrictMode } from "react";
  import { createRoot } from "react-dom/client";
  const root = createRoot(document.querySelector("main"));
  globalThis.render = (props) => root.render(<StrictMode><App {...props} /></StrictMode>);`;

export async function checkFrameworks({ browser, home, root, Client }) {
  const server = await new Server(`${home}/frameworks`, LOGINS).start();
  const [site, network] = [await Site.open(), await Network.open(server)];
  const admin = new Client({ url: network.url, token: ADMIN });
  const manual = fs.readFileSync(`${root}/docs/guides/frameworks.md`, "utf8");
  const example = (language) =>
    manual.split(`\`\`\`${language}\n`)[1].split("```")[0].replace("http://127.0.0.1:8080", network.url);
  const logIn = (page, user) => page.context().addCookies([{ name: "user", value: user, url: site.url }]);
  const shows = (page, items) => until(() => page.locator("li").allTextContents(), items);
  const showsMessages = (page, items) => until(() => page.locator("li:has(time) span").allTextContents(), items);
  const subscribers = (topic, count) => until(async () => (await admin.presence(topic)).subscribers, count);
  site.pages.set("/token.js", example("js"));

  await check("the React recipe follows changes of the room and the user in StrictMode", async () => {
    const { outputFiles } = await createRequire(`${root}/target/client/`)("esbuild").build({
      stdin: { contents: example("jsx") + RENDER, loader: "jsx", resolveDir: `${home}/project` },
      nodePaths: [`${import.meta.dirname}/node_modules`],
      external: ["./token.js"],
      bundle: true,
      format: "esm",
      jsx: "automatic",
      write: false,
    });
    site.pages.set("/react.js", outputFiles[0].text);
    site.pages.set("/react", '<!doctype html><main></main><script type="module" src="/react.js"></script>');
    const page = await openPage(browser, `${site.url}/react`);
    for (const [user, room, before] of [
      ["ann", "a", []],
      ["ann", "b", []],
      ["bob", "a", ["jwt:ann: in a"]],
    ]) {
      await logIn(page, user);
      await page.evaluate((props) => globalThis.render(props), { user, room });
      await showsMessages(page, before);
      await page.getByRole("textbox").fill(`in ${room}`);
      await page.getByRole("button").click();
      await showsMessages(page, [...before, `jwt:${user}: in ${room}`]);
      await until(() => page.getByRole("textbox").inputValue(), "");
    }
    await Promise.all([subscribers("rooms.a", 1), subscribers("rooms.b", 0)]);
    assert.deepEqual(page.errors, []);
    await page.context().close();
  });

  await check("the React recipe loads older messages, and reloads its list after a loss", async () => {
    const direct = new Client({ url: server.url, token: sign("bob", roomScopes(["rooms.long"])) });
    const numbers = [...Array(52).keys()];
    for (const number of numbers) await direct.publish("rooms.long", number);
    const messages = numbers.map((number) => `jwt:bob: ${number}`);
    const page = await openPage(browser, `${site.url}/react`);
    await logIn(page, "ann");
    await page.evaluate(() => globalThis.render({ user: "ann", room: "long" }));
    await showsMessages(page, messages.slice(2));
    await page.getByText("Load older messages").click();
    await showsMessages(page, messages);

    network.isRefusing = true;
    network.reset();
    await direct.publish("rooms.long", "lost");
    await server.admin("DELETE", "topics/rooms.long");
    await direct.publish("rooms.long", "new");
    network.isRefusing = false;
    await showsMessages(page, ["jwt:bob: new"]);
    assert.deepEqual(page.errors, []);
    await page.context().close();
  });

  for (const htmx of ["htmx", "htmx4"]) {
    await check(`the recipe for ${htmx} outlives its token and a restart`, async () => {
      const topic = "users.ann.orders";
      const headers = { authorization: `Bearer ${ADMIN}`, "content-type": "text/html" };
      const publish = (body) => fetch(`${server.url}/v1/topics/${topic}/events`, { method: "POST", headers, body });
      site.pages.set("/orders", `<!doctype html><script src="/${htmx}.js"></script>${example("html")}`);
      site.pages.set("/details", "details");
      site.lifetimes.set("ann", Array(1000).fill(2));
      const page = await openPage(browser, site.url);
      await logIn(page, "ann");
      await page.goto(`${site.url}/orders`);
      await subscribers(topic, 1);
      await publish("<li>first</li>");
      await shows(page, ["first"]);

      site.lifetimes.set("ann", ["down"]);
      await subscribers(topic, 0);
      await publish("<li>expired</li>");
      site.lifetimes.delete("ann");
      await shows(page, ["first", "expired"]);

      await server.kill();
      await server.start();
      await publish('<li hx-get="/details">restarted</li>');
      await page.getByText("restarted").click();
      await shows(page, ["first", "expired", "details"]);

      await page.evaluate(() => document.querySelector("live-topic").remove());
      await subscribers(topic, 0);
      assert.deepEqual(page.errors, []);
      await page.context().close();
    });
  }
}
