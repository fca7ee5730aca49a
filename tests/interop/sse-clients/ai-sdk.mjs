// The streaming recipe with the AI SDK, as it is written.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import fs from "node:fs";
import { check, eventually, WAIT_MS } from "./harness.mjs";
import { logOf, serve, startServer, until } from "./support.mjs";
import { Guide, Reader } from "./tutorial.mjs";

const PACKAGES = `${import.meta.dirname}/node_modules`;

/** Saves the recipe's files, and returns the commands that start it. */
function saveRecipe(root, directory) {
  const guide = new Guide(root, "recipes");
  const save = (file, language) => fs.writeFileSync(`${directory}/${file}`, guide.next(language));
  save("sign.mjs", "js");
  guide.skipTo("npm install");
  for (const [, name, version] of guide.next("sh").matchAll(/ (\S+)@(\S+)/g)) {
    assert.equal(JSON.parse(fs.readFileSync(`${PACKAGES}/${name}/package.json`)).version, version, name);
  }
  fs.symlinkSync(PACKAGES, `${directory}/node_modules`);
  save("assistant.mjs", "js");
  save("page.jsx", "jsx");
  save("model.mjs", "js");
  return guide.next("sh");
}

async function openChat(reader, link) {
  const page = await reader.open(link);
  return {
    page,
    finished: logOf(page),
    async ask(text) {
      await page.getByLabel("Message").fill(text);
      await page.getByRole("button", { name: "Send" }).click();
    },
    shows: (status, items) => until(() => page.locator("li, output").allTextContents(), [...items, status]),
  };
}

export async function checkAiSdk({ home, root, browser }) {
  const directory = `${home}/assistant`;
  fs.mkdirSync(`${directory}/reports-data`, { recursive: true });
  fs.writeFileSync(`${directory}/reports-data/secret`, randomUUID());
  const { network, start, stop } = await startServer(
    `${directory}/server`,
    `[auth.jwt]
    issuer = "reports"
    audience = "framegate"
    keys = [{ algorithm = "HS256", secret_file = "${directory}/reports-data/secret" }]`,
  );
  const modelCalls = [];
  const modelUrl = await serve((_, response) => modelCalls.push(response));
  const nextModelCall = () => eventually(() => modelCalls.shift() ?? assert.fail("the model was not called"));
  const reader = new Reader(directory, await browser.newContext());
  reader.profile.setDefaultTimeout(WAIT_MS);
  reader.prelude = `export FRAMEGATE_URL=${network.url} MODEL_URL=${modelUrl}\n`;
  const commands = saveRecipe(root, directory);
  async function startBackend() {
    const backend = reader.start(commands);
    const [link] = await eventually(() => /^http:.*#.*(?=\n)/m.exec(backend.output) ?? assert.fail(backend.output));
    return { link, stop: backend.stop };
  }

  await check("AI SDK: the recipe's model answers, and the answer is shown once after a reload", async () => {
    const backend = await startBackend();
    const chat = await openChat(reader, backend.link);
    const answer = "Reload the page while this answer appears, and you still get every word exactly once.";
    await chat.ask("Hello");
    await chat.shows("ready", ["user: Hello", `assistant: ${answer}`]);
    await until(() => chat.finished, [`Finished: ${answer}`]);
    await chat.page.reload();
    await chat.shows("ready", ["user: Hello", `assistant: ${answer}`]);
    backend.stop();
  });

  fs.copyFileSync(`${import.meta.dirname}/gated-model.mjs`, `${directory}/model.mjs`);
  const { link } = await startBackend();

  await check("AI SDK: answers finish with the exact text through a reload, kill -9 and SIGTERM", async () => {
    const chat = await openChat(reader, `${link}-restarts`);
    const [earlier, finished] = [[], []];
    for (const signal of ["SIGKILL", "SIGTERM"]) {
      await chat.ask(signal);
      const model = await nextModelCall();
      let text = "";
      const write = (piece) => {
        text += piece;
        model.write(piece);
      };
      const items = () => [...earlier, `user: ${signal}`, `assistant: ${text}`];
      write("Grüße, ");
      await chat.shows("streaming", items());
      await chat.page.reload();
      write('"twice" twice\n\ndata: ');
      await chat.shows("streaming", items());

      await stop(signal);
      await chat.page.getByText("Failed to fetch").waitFor();
      write("while down, ");
      await start();
      await chat.shows("streaming", items());
      assert.deepEqual(chat.finished, finished);

      write("the end 🎉");
      model.end();
      await chat.shows("ready", items());
      finished.push(`Finished: ${text}`);
      await until(() => chat.finished, finished);
      earlier.push(...items().slice(-2));
    }
    assert.deepEqual(modelCalls, []);
    assert.deepEqual(reader.errors, []);
  });

  await check("AI SDK: the button Stop ends the generation, and a reload shows the same part", async () => {
    const chat = await openChat(reader, `${link}-stop`);
    await chat.ask("Hello");
    const model = await nextModelCall();
    model.write("Only this");
    await chat.shows("streaming", ["user: Hello", "assistant: Only this"]);
    const closed = once(model, "close");
    await chat.page.getByRole("button", { name: "Stop" }).click();
    await chat.shows("ready", ["user: Hello", "assistant: Only this"]);
    await closed;
    await chat.page.reload();
    await chat.shows("ready", ["user: Hello", "assistant: Only this"]);
    assert.deepEqual(reader.errors, []);
  });

  await check("AI SDK: a failure of the model ends the answer with an error", async () => {
    const chat = await openChat(reader, `${link}-failure`);
    await chat.ask("Hello");
    (await nextModelCall()).writeHead(400).end();
    await chat.page.getByText("An error occurred.").waitFor();
    await chat.ask("Again");
    (await nextModelCall()).end("Better");
    await until(() => chat.finished, ["Finished: Better"]);
    assert.deepEqual(reader.errors, []);
  });
}
