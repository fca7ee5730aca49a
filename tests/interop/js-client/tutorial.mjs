// Follows the tutorial and the recipes: runs their shell blocks as written, and does in Chromium what their text says.
/* global location, MutationObserver */
import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import fs from "node:fs";
import { Console, PHONE } from "./browser.mjs";
import { check, eventually, WAIT_MS } from "./harness.mjs";

const LEAVE_DELAY_MS = 3000;

/** The code blocks of a guide, which the checks take in order, so that none is left out. */
export class Guide {
  constructor(root, name) {
    const text = fs.readFileSync(`${root}/docs/guides/${name}.md`, "utf8");
    this.blocks = [...text.matchAll(/^```(\w+)\n(.*?)^```$/gms)].map(([, language, code]) => ({ language, code }));
  }

  next(language) {
    const block = this.blocks.shift();
    assert.equal(block?.language, language, block?.code);
    return block.code;
  }

  /** Skips the blocks before the one that contains `text`, because another suite runs them. */
  skipTo(text) {
    const index = this.blocks.findIndex(({ code }) => code.includes(text));
    assert.notEqual(index, -1, text);
    this.blocks.splice(0, index);
  }
}

/** The reader's second terminal, and the tabs of one browser profile. */
export class Reader {
  errors = [];
  /** What an earlier block has set up in the terminal. */
  prelude = "";

  constructor(directory, profile) {
    this.directory = directory;
    this.profile = profile;
  }

  /** Runs a shell block, and returns its output. */
  run(script, exitCode = 0) {
    const options = { cwd: this.directory, env: { PATH: process.env.PATH }, timeout: WAIT_MS };
    return new Promise((resolve, reject) =>
      execFile("bash", ["--norc", "-ec", this.prelude + script], options, (error, stdout, stderr) =>
        (error ? error.code : 0) === exitCode ? resolve(stdout + stderr) : reject(new Error(script + stdout + stderr)),
      ),
    );
  }

  /** Starts a shell block whose last command keeps running. */
  start(script) {
    const options = { cwd: this.directory, env: { PATH: process.env.PATH } };
    const child = spawn("bash", ["--norc", "-ec", this.prelude + script.replace(/.*\n$/, "exec $&")], options);
    const command = { output: "", stop: () => child.kill() };
    process.on("exit", command.stop);
    for (const stream of [child.stdout, child.stderr]) stream.on("data", (text) => (command.output += text));
    return command;
  }

  async open(url) {
    const page = await this.profile.newPage();
    page.on("pageerror", (error) => this.errors.push(error.message));
    await page.goto(url);
    return page;
  }

  async signIn(url, name) {
    const page = await this.open(url);
    await submit(page, "Your name", name);
    await hasText(page.getByRole("status"), ["connected"]);
    return page;
  }
}

async function submit(page, label, text) {
  await page.getByLabel(label).fill(text);
  await page.getByRole("button", { name: /^(Sign in|Create|Send)$/ }).click();
}

const hasText = (locator, expected) =>
  eventually(async () => assert.deepEqual(await locator.allTextContents(), expected));
const hasItems = (page, expected) => hasText(page.getByRole("listitem"), expected);
const squeeze = (text) => text.replace(/\s+/g, " ").trim();

function assertPrints(output, expected) {
  for (const line of expected.trim().split("\n")) assert.ok(squeeze(output).includes(squeeze(line)), output);
}

/** Runs in a page. It records every state that a report shows, which polling could miss. */
function recordStates(list) {
  const states = [];
  const record = ({ target, addedNodes }) => target.matches("span") && states.push(addedNodes[0].textContent);
  new MutationObserver((changes) => changes.forEach(record)).observe(list, { childList: true, subtree: true });
  return states;
}

async function followTutorial(guide, reader, root, url) {
  const assertQuotes = (language, file) => {
    const [excerpt, source] = [guide.next(language), fs.readFileSync(`${root}/docs/examples/reports/${file}`, "utf8")];
    assert.ok(squeeze(source).includes(squeeze(excerpt)), `${file} lacks ${excerpt}`);
  };
  const ann = await reader.signIn(url, "ann");
  const states = await ann.locator("#reports").evaluateHandle(recordStates);
  await submit(ann, "Title", "Sales");
  await hasItems(ann, ["SalesDone"]);
  assert.deepEqual(await states.jsonValue(), ["Queued", "20%", "40%", "60%", "80%", "Done"]);

  assertQuotes("js", "backend.mjs");
  const first = guide.next("sh");
  assertPrints(await reader.run(first), guide.next("text"));
  reader.prelude = `${first.split("\n")[0]}\n`;

  assertQuotes("toml", "framegate.toml");
  assertQuotes("js", "worker.mjs");
  await reader.run(guide.next("sh"));
  await hasItems(ann, ["CostsQueued", "SalesDone"]);
  // A reader is slower than the route.
  await eventually(async () => assert.match(await reader.run("framegate jobs list reports"), /waiting/));
  assertPrints(await reader.run(guide.next("sh")), guide.next("text"));
  await hasItems(ann, ["CostsDone", "SalesDone"]);

  assertQuotes("js", "page.js");
  await ann.reload();
  await hasItems(ann, ["CostsDone", "SalesDone"]);

  assertQuotes("js", "backend.mjs");
  const bob = await reader.signIn(url, "bob");
  assertPrints(await reader.run(guide.next("sh"), 1), guide.next("text"));
  assert.deepEqual(guide.blocks, []);

  await reader.run("mkdir elsewhere; cd elsewhere; framegate jwt sign --subject bob");
  await reader.run(`framegate pub users.cy.reports '{"title":"x"}' --type report.requested`);
  await eventually(async () => assert.match(await reader.run("framegate jobs queues --json"), /"completed_total": ?3\b/));
  assert.doesNotMatch(await reader.run("framegate topics list"), /undefined/);

  const title = `<b>${"x".repeat(90)}</b>`;
  await bob.setViewportSize(PHONE);
  await submit(bob, "Title", title);
  await hasText(bob.locator("li strong"), [title]);
  assert.equal(await bob.locator("html").evaluate((page) => page.scrollWidth), PHONE.width);
  await hasItems(ann, ["CostsDone", "SalesDone"]);

  await bob.getByRole("button", { name: "Sign out" }).click();
  await submit(bob, "Your name", "*");
  await bob.getByRole("alert").getByText("lowercase letters").waitFor();
}

/** @type {(browser: import("playwright-core").Browser, reader: Reader, url: string) => Promise<void>} */
async function visitConsole(browser, reader, url) {
  const ui = await Console.open(browser, url, { token: await reader.run('printf %s "$FRAMEGATE_TOKEN"') });
  assert.doesNotMatch(await ui.go("users", "empty"), /anonymous/);
  await ui.go("flow");
  await ui.expectRow("Links", { From: "queue reports", To: "consumer cloudevents", Rate: "0/s" });
  const clipped = await ui.main
    .locator(".flow-node, .flow-node strong")
    .evaluateAll((all) => all.filter((box) => box.scrollWidth > box.clientWidth).map((box) => box.textContent));
  assert.deepEqual(clipped, []);
  await ui.close();
}

/** Runs in a chat page. It publishes events to the lobby with the token of the page's user. */
async function publishAsUser({ serverUrl, events }) {
  const token = await (await fetch("/token", { method: "POST", headers: { "x-session": location.hash.slice(1) } })).text();
  const response = await fetch(`${serverUrl}v1/topics/rooms.lobby/events`, {
    method: "POST",
    headers: { authorization: `Bearer ${token}`, "content-type": "application/cloudevents-batch+json" },
    body: JSON.stringify(events.map((event) => ({ specversion: "1.0", id: crypto.randomUUID(), source: "/", ...event }))),
  });
  if (!response.ok) throw new Error(await response.text());
}

/** Follows the chat recipe, with pages that connect to `serverUrl`. The suite `chat-edge` also calls it. */
export async function followChat(guide, reader, serverUrl) {
  fs.writeFileSync(`${reader.directory}/sign.mjs`, guide.next("js"));
  guide.next("toml"); // The caller's server has these settings.
  fs.writeFileSync(`${reader.directory}/chat.mjs`, guide.next("js"));
  fs.writeFileSync(`${reader.directory}/chat.html`, guide.next("html").replace("http://127.0.0.1:3001/", serverUrl));
  const backend = reader.start(guide.next("sh"));
  const printed = (pattern) => eventually(() => pattern.exec(backend.output) ?? assert.fail(backend.output));
  const [, ...links] = await printed(/ann: (\S+)\nbob: (\S+)\n/);
  const enter = (room) => Promise.all(links.map((link) => reader.open(link.replace("lobby", room))));
  const hasAlert = (page, text) => hasText(page.getByRole("alert"), [text]);

  const [ann, bob] = await enter("lobby");
  for (const page of [ann, bob]) {
    for (const color of ["teal", "orange"]) await page.locator(`img[src*=${color}]`).evaluate((image) => image.decode());
  }
  await eventually(async () => {
    await bob.getByLabel("Message").press("a");
    assert.equal(await ann.locator("#typing").textContent(), "bob is typing");
  });
  assert.equal(await bob.locator("#typing").textContent(), "");
  await submit(bob, "Message", "<i>hello</i>");
  await hasItems(ann, ["bob: <i>hello</i>"]);

  const [member, outsider] = await enter("staff");
  await hasAlert(outsider, "This room is private.");
  await submit(member, "Message", "secret");
  await hasItems(member, ["ann: secret"]);

  // On an overloaded machine, a reload can outlast the delay, and then it is a leave.
  const logStart = await eventually(async () => {
    const [logLength, startedAt] = [backend.output.length, Date.now()];
    await bob.reload();
    await bob.locator("img[src*=orange]").waitFor();
    assert.ok(Date.now() - startedAt < LEAVE_DELAY_MS, "the reload was too slow");
    return logLength;
  });
  // A leave for the reload would be due before the leave for this tab.
  await Promise.all([member.close(), outsider.close()]);
  await printed(/ann left rooms.staff/);
  assert.equal(backend.output.slice(logStart), "ann left rooms.staff\n");

  await submit(ann, "Message", "welcome");
  await hasItems(ann, ["bob: <i>hello</i>", "ann: welcome"]);
  const type = "framegate.history.removed";
  const forged = [{ offsets: [0, 1] }, { before: 9 }].map((data) => ({ type, data: { topic: "rooms.lobby", ...data } }));
  // The spam fills more than one page of the history.
  const spam = Array(120).fill({ type: "message", data: "spam" });
  await assert.rejects(bob.evaluate(publishAsUser, { serverUrl, events: forged }), /is reserved for the server/);
  await bob.evaluate(publishAsUser, { serverUrl, events: spam });
  await hasItems(ann, ["bob: <i>hello</i>", "ann: welcome", ...spam.map(() => "bob: spam")]);

  await submit(bob, "Message", "/ban ann");
  await hasAlert(bob, "The ban failed.");
  await submit(ann, "Message", "/ban bob");
  await hasAlert(bob, "You are signed out or banned.");
  await hasItems(ann, ["ann: welcome"]);
  await hasText(ann.locator("#online"), [" ann "]);
  await printed(/bob left rooms.lobby/);

  await Promise.all([ann.reload(), bob.reload()]);
  await hasAlert(bob, "You are signed out or banned.");
  await submit(ann, "Message", "quiet");
  await hasItems(ann, ["ann: welcome", "ann: quiet"]);
  assert.equal(await ann.locator("#typing").textContent(), "");
  // The page obeys the replayed notices, so only the history itself shows that the messages are gone.
  const stored = await ann.evaluate(async (serverUrl) => {
    const token = await (await fetch("/token", { method: "POST", headers: { "x-session": location.hash.slice(1) } })).text();
    return (await fetch(`${serverUrl}v1/topics/rooms.lobby/history?access_token=${token}`)).json();
  }, serverUrl);
  assert.deepEqual(
    stored.map((event) => event.framegateuser ?? event.type),
    ["jwt:ann", type, type, "jwt:ann"],
  );
  backend.stop();
}

async function followRecipes(guide, reader, consoleUrl) {
  /** Saves the next page, runs the commands after it, and opens the links that they print. */
  async function openNext(file) {
    fs.writeFileSync(`${reader.directory}/${file}`, guide.next("html").replaceAll("http://127.0.0.1:3001/", consoleUrl));
    const links = (await reader.run(guide.next("sh"))).match(/^file:.*/gm);
    return Promise.all(links.map((link) => reader.open(link)));
  }

  await check("recipe: chat with presence", () => followChat(guide, reader, consoleUrl));

  await check("recipe: sensor dashboard", async () => {
    const [page] = await openNext("sensors.html");
    await hasText(page.locator("#values"), ["sensors.cellar: 12\nsensors.kitchen: 21\nsensors.plug: ON"]);
    await reader.run(guide.next("sh"));
    await hasText(page.locator("#values"), ["sensors.cellar: 13\nsensors.plug: ON"]);
    await page.reload();
    await hasText(page.locator("#values"), ["sensors.cellar: 13\nsensors.plug: ON"]);
    // These settings need a restart. tests/wire/mqtt/last_values.rs runs them with a device.
    guide.next("toml");
    guide.next("sh");
  });

  await check("recipe: streaming an agent's answer", async () => {
    guide.skipTo("new EventSource"); // The suite `sse-clients` runs the AI SDK.
    const [page] = await openNext("answer.html");
    const statuses = [];
    page.on("response", (response) => statuses.push(response.status()));
    const [pieces, end] = guide.next("sh").trim().split("\n");
    await reader.run(pieces);
    await hasText(page.locator("[aria-busy=true]"), ["The report is ready. "]);
    await reader.run(end);
    await hasText(page.locator("[aria-busy=false]"), ["The report is ready. "]);
    await eventually(() => assert.equal(statuses.at(-1), 204));
    await page.reload();
    await hasText(page.locator("[aria-busy=false]"), ["The report is ready. "]);
    assert.deepEqual(guide.blocks, []);
  });
}

export async function checkTutorial({ home, root, browser }) {
  const directory = `${home}/tutorial`;
  fs.mkdirSync(directory);
  fs.symlinkSync(`${root}/docs`, `${directory}/docs`);
  const tutorial = new Guide(root, "tutorial");
  tutorial.next("text"); // The diagram.
  const env = { PATH: process.env.PATH, FRAMEGATE_BIN: process.env.FRAMEGATE_BIN, PORT: "0", BROKER_PORT: "0" };
  const app = spawn("bash", ["--norc", "-c", `exec ${tutorial.next("sh")}`], { cwd: directory, env });
  process.on("exit", () => app.kill());
  let output = "";
  for (const stream of [app.stdout, app.stderr]) stream.on("data", (text) => (output += text));
  const [, url, consoleUrl] = await eventually(
    () => /Application: +(\S+)\nConsole: +(\S+)\n/.exec(output) ?? assert.fail(output),
  );
  const reader = new Reader(directory, await browser.newContext());
  reader.profile.setDefaultTimeout(WAIT_MS);

  await check("the tutorial's steps", () => followTutorial(tutorial, reader, root, url));
  await check("the console shows the tutorial's idle worker, whole names and no anonymous access", () =>
    visitConsole(browser, reader, consoleUrl.slice(0, -1)),
  );
  await check("the output of the README's publish ends with a newline", async () => {
    const [publish] = /^curl .*\/events .*/m.exec(fs.readFileSync(`${root}/README.md`, "utf8"));
    const command = publish.replace("http://127.0.0.1:8080/", consoleUrl);
    assert.match(await reader.run(`${command} --oauth2-bearer "$FRAMEGATE_TOKEN"`), /}\n$/);
  });
  await followRecipes(new Guide(root, "recipes"), reader, consoleUrl);
  await check("the example application stops its server, and reported only the bad request", async () => {
    await reader.profile.close();
    app.kill("SIGINT");
    assert.deepEqual(await once(app, "exit"), [0, null]);
    assert.deepEqual(output.match(/^(worker|backend):.*/gm), ["worker: skipped a request without an id and a user"]);
    assert.deepEqual(reader.errors, []);
  });
}
