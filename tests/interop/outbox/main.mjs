// Runs the code of the outbox guide, and compares four pages with the database after each fault.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import fs from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { launch } from "./browser.mjs";
import { finish } from "./checks.mjs";
import { check, eventually, WAIT_MS } from "./harness.mjs";
import { Network } from "./network.mjs";
import { startPostgres } from "./postgres.mjs";
import { ADMIN, LOGINS, Server, sign } from "./server.mjs";
import { Guide, Reader } from "./tutorial.mjs";

const [home, root] = process.argv.slice(2);
const example = `${home}/outbox`;
fs.cpSync(`${root}/docs/examples/outbox`, example, { recursive: true });
const guide = new Guide(root, "outbox");
const [setUp, runRelay, runBackend, addTask] = [1, 2, 3, 4].map(() => guide.next("sh"));

const settings = `${LOGINS.replace("public.#", "tasks")}\n[http]\nallowed_origins = ["*"]`;
const [postgres, server, browser] = await Promise.all([
  startPostgres(home),
  new Server(`${home}/framegate`, settings).start(),
  launch(),
]);
const [db, other] = [await postgres.connect(), await postgres.connect()];
const reader = new Reader(example, await browser.newContext());
reader.profile.setDefaultTimeout(WAIT_MS);
reader.prelude = postgres.prelude;

const column = async (sql) => (await db.query({ text: sql, rowMode: "array" })).rows.flat();
const until = (read, expected) => eventually(async () => assert.deepEqual(await read(), expected));

const children = [];
process.on("exit", () => children.forEach((child) => child.kill("SIGKILL")));

/** Starts one of the guide's programs. Its way to the server outlasts a restart, which changes the port. */
async function start(block) {
  const network = await Network.open(server);
  const env = { PATH: process.env.PATH, PORT: "0", FRAMEGATE_URL: network.url, FRAMEGATE_TOKEN: sign("relay", ["write:topic:tasks"]) };
  const child = spawn("bash", ["--norc", "-ec", `${postgres.prelude}exec ${block}`], { cwd: example, env });
  const program = { network, output: "", kill: () => child.kill("SIGKILL") && once(child, "exit") };
  children.push(child);
  for (const stream of [child.stdout, child.stderr]) stream.on("data", (text) => (program.output += text));
  return program;
}

const tabs = [];
let relay;

/** Opens a page with a backend and a network of its own, and counts its loads. Every second one must fall back to SSE. */
async function openTab() {
  const backend = await start(runBackend);
  if (tabs.length % 2) backend.network.upgrades = "stripped";
  const url = await eventually(() => /Open (\S+)/.exec(backend.output)[1]);
  const tab = { network: backend.network, page: await reader.profile.newPage(), loads: 0 };
  tab.page.on("pageerror", (error) => reader.errors.push(error.message));
  tab.page.on("requestfinished", (request) => request.url().endsWith("/api/tasks") && tab.loads++);
  await tab.page.goto(url);
  await until(() => tab.loads, 1);
  tabs.push(tab);
}

const outboxIsEmpty = () => until(() => column("SELECT id FROM outbox WHERE error IS NULL"), []);

/** Waits until the pages show the table, and have loaded it this many times. */
async function pagesEqualDatabase(loads) {
  await outboxIsEmpty();
  const tasks = await column("SELECT id || '. ' || title FROM tasks ORDER BY id");
  assert.deepEqual([tabs.length, tasks.length > 0], [4, true]);
  for (const tab of tabs) {
    await until(async () => [await tab.page.getByRole("listitem").allTextContents(), tab.loads], [tasks, loads]);
  }
  assert.deepEqual(reader.errors, []);
}

async function storedEvents() {
  const events = [];
  for (let offset = "0"; offset; ) {
    const headers = { authorization: `Bearer ${ADMIN}` };
    const response = await fetch(`${server.url}/v1/topics/tasks/history?from=offset:${offset}&limit=1000`, { headers });
    events.push(...(await response.json()));
    offset = response.headers.get("framegate-next");
  }
  return events;
}

async function eachEventIsStoredOnce() {
  const ids = (await storedEvents()).map(({ id }) => id).sort();
  assert.deepEqual(ids, (await column("SELECT id FROM committed")).sort());
}

/** Runs `action` while three connections change tasks. Their transactions overlap, and some roll back. */
async function whileWriting(action) {
  let isDone = false;
  const write = async (writer) => {
    const connection = await postgres.connect();
    for (let n = 0; !isDone || n < 10; n++) {
      const task = `(SELECT id FROM tasks ORDER BY id OFFSET ${(n * 7 + writer) % 5} LIMIT 1)`;
      const insert = "INSERT INTO tasks (title) VALUES ('new')";
      const update = `UPDATE tasks SET title = 'change ${writer}-${n}' WHERE id = ${task}`;
      await connection.query("BEGIN");
      await connection.query([insert, update, update, insert, update, `DELETE FROM tasks WHERE id = ${task}`][n % 6]);
      await sleep(20 + writer * 30);
      await connection.query(n % 5 === 3 ? "ROLLBACK" : "COMMIT");
    }
    await connection.end();
  };
  await Promise.all([action().finally(() => (isDone = true)), ...[0, 1, 2].map(write)]);
}

/** Waits until the relay has published something more. */
async function progress() {
  const published = async () => (await column("SELECT count(*)::int FROM committed WHERE id NOT IN (SELECT id FROM outbox)"))[0];
  const before = await published();
  await eventually(async () => assert.ok((await published()) > before, relay.output));
}

await check("the guide quotes the example's files", async () => {
  const squeeze = (text) => text.replace(/\s+/g, " ");
  const quotes = guide.blocks.filter(({ language }) => language !== "sh");
  const files = ["schema.sql", "schema.sql", "relay.mjs", "index.html"];
  assert.equal(quotes.length, files.length);
  for (const [n, file] of files.entries()) {
    assert.ok(squeeze(fs.readFileSync(`${example}/${file}`, "utf8")).includes(squeeze(quotes[n].code)), file);
  }
});

await check("pages that open while the table changes equal the database", async () => {
  // The suite's script has installed the same driver.
  const [createTables, install] = setUp.trim().split("\n");
  const driver = JSON.parse(fs.readFileSync(new URL("node_modules/pg/package.json", import.meta.url)));
  assert.equal(install, `npm install --prefix . pg@${driver.version}`);
  fs.symlinkSync(new URL("node_modules", import.meta.url), `${example}/node_modules`);
  await reader.run(createTables);
  await db.query(`
    CREATE TABLE committed (id uuid);
    CREATE FUNCTION record() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO committed VALUES (NEW.id); RETURN NULL; END';
    CREATE TRIGGER record AFTER INSERT ON outbox FOR EACH ROW EXECUTE FUNCTION record()`);
  relay = await start(runRelay);
  await openTab();
  await reader.run(addTask);
  await until(() => tabs[0].page.getByRole("listitem").allTextContents(), ["1. Buy tea"]);
  await whileWriting(async () => {
    while (tabs.length < 4) await openTab();
  });
  await pagesEqualDatabase(1);
  assert.deepEqual(tabs.map(({ network }) => network.sent.includes("GET /v1/sse?topic")), [false, true, false, true]);
});

await check("a transaction that commits after a later one is published", async () => {
  await other.query("BEGIN; INSERT INTO tasks (title) VALUES ('slow')");
  await db.query("INSERT INTO tasks (title) VALUES ('fast')");
  await pagesEqualDatabase(1);
  await other.query("COMMIT");
  await pagesEqualDatabase(1);
});

await check("a relay that is killed between its publish and its deletion repeats no event", async () => {
  await relay.kill();
  await db.query("UPDATE tasks SET title = 'published twice' WHERE id IN (SELECT id FROM tasks LIMIT 3)");
  await other.query("BEGIN; SELECT FROM outbox FOR UPDATE");
  relay = await start(runRelay);
  const deleting = "FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query LIKE 'DELETE FROM outbox%'";
  await until(() => column(`SELECT count(*)::int ${deleting}`), [1]);
  await relay.kill();
  assert.deepEqual(await column(`SELECT pg_terminate_backend(pid) ${deleting}`), [true]);
  await until(() => column(`SELECT pid ${deleting}`), []);
  await other.query("ROLLBACK");
  await db.query("INSERT INTO tasks (title) VALUES ('in the repeated batch')");
  assert.deepEqual(await column("SELECT count(*)::int FROM outbox"), [4]);
  relay = await start(runRelay);
  await pagesEqualDatabase(1);
  await eachEventIsStoredOnce();
});

await check("the pages equal the database after kills of the relay, whose standby takes over", async () => {
  await whileWriting(async () => {
    for (let kill = 0; kill < 4; kill++) {
      const standby = await start(runRelay);
      await until(() => column("SELECT granted FROM pg_locks WHERE locktype = 'advisory' ORDER BY 1"), [false, true]);
      await progress();
      await relay.kill();
      relay = standby;
      await progress();
    }
  });
  await pagesEqualDatabase(1);
  await eachEventIsStoredOnce();
});

await check("the pages equal the database after kills of the server, without loading again", async () => {
  await whileWriting(async () => {
    for (let kill = 0; kill < 2; kill++) {
      await progress();
      await server.kill();
      await server.start();
      await progress();
    }
  });
  await pagesEqualDatabase(1);
  await eachEventIsStoredOnce();
});

await check("a refused row is set aside, the others continue, and it can be published later", async () => {
  const schema = { properties: { title: { maxLength: 30 } } };
  await server.admin("PUT", "schemas/tasks", { pattern: "tasks", schema });
  const titles = ["before", "a title that is longer than the schema allows", "after"];
  await db.query("INSERT INTO tasks (title) SELECT unnest($1::text[])", [titles]);
  await outboxIsEmpty();
  assert.deepEqual(await column("SELECT data->>'title' FROM outbox WHERE error LIKE '%schema%'"), [titles[1]]);
  assert.deepEqual((await storedEvents()).slice(-2).map(({ data }) => data.title), ["before", "after"]);
  await server.admin("DELETE", "schemas/tasks");
  guide.skipTo("SET error = NULL");
  await reader.run(guide.next("sh"));
  await pagesEqualDatabase(1);
  await eachEventIsStoredOnce();
});

await check("the pages equal the database after an absence that is longer than the retention", async () => {
  for (const { network, page } of tabs) {
    network.isRefusing = true;
    network.reset();
    await until(() => page.getByRole("status").textContent(), "reconnecting");
  }
  await whileWriting(progress);
  await outboxIsEmpty();
  await server.admin("PUT", "policies/brief", { pattern: "^tasks$", apply_to: "topics", definition: { "max-age": "1s" } });
  await until(storedEvents, []);
  await server.admin("DELETE", "policies/brief");
  await whileWriting(async () => {
    for (const { network } of tabs) network.isRefusing = false;
    await progress();
  });
  await pagesEqualDatabase(2);
});

await browser.close();
finish();
