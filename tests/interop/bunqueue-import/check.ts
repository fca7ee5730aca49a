// What the original server kept comes over whole: 10,000 jobs in every state, dead ones, schedules and settings are shown by framegate
// as the original showed them, to the published client's own connection.
import assert from "node:assert/strict";
import { Database } from "bun:sqlite";
import { closeSync, cpSync, existsSync, ftruncateSync, mkdtempSync, openSync, readFileSync, mkdirSync, readdirSync, rmSync, writeFileSync, writeSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
// @ts-ignore: a helper of all clients
import { check, finish } from "./checks.mjs";
import { everything, type Everything } from "./everything";
import { fill } from "./fill";
import { bring, gateway, original, type Server } from "./servers";

const home = mkdtempSync(join(tmpdir(), "framegate-moving-"));
process.on("exit", () => rmSync(home, { recursive: true, force: true }));
const at = (name: string) => join(home, name);
const file = at("kept.db"), data = at("data");

// An unoptimised server imports and lists 10,000 jobs while other suites share its cores.
const IMPORT_SECONDS = 180;

const hashes = () => ["", "-wal"].map((ending) => Bun.hash(readFileSync(file + ending)));

// What the original shows, as framegate is to show it.
function expected({ jobs, dead, schedules, settings }: Everything) {
  for (const job of [...jobs.values(), ...[...dead.values()].map((entry) => entry.job)]) {
    // fractions come from its jitter
    job.runAt = Math.floor(job.runAt);
    delete job._state;
    if (job.state === "active") {
      // nobody can go on with it, so it is ready again
      Object.assign(job, { state: "waiting", startedAt: null });
    }
  }
  // the original says 0 of a rate without an end, and -1 is what its clients know
  settings.get("delayed").GetQueueLimits.rateLimitTtl = -1;
  const { counts } = settings.get("active");
  Object.assign(counts, { waiting: counts.waiting + counts.active, active: 0 });
  return { jobs, dead, schedules, settings };
}

function same(found: Everything, wanted: Everything) {
  for (const kind of ["jobs", "dead", "schedules", "settings"] as const) {
    assert.deepEqual([...found[kind].keys()].sort(), [...wanted[kind].keys()].sort(), kind);
    for (const [id, one] of wanted[kind]) {
      const other = found[kind].get(id);
      if (Bun.deepEquals(one, other)) continue;
      const fields = Object.keys({ ...one, ...other }).filter((name) => !Bun.deepEquals(one[name], other[name]));
      for (const name of fields) assert.deepEqual(other[name], one[name], `${kind} ${id}: ${name}`);
    }
  }
}

const firstOf = async ({ ask }: Server, queue: string) => {
  await ask({ cmd: "Resume", queue });
  return (await ask({ cmd: "PULLB", queue, count: 400, owner: "next" })).jobs.map((job: any) => job.id);
};

let server = await original(file);
const queues = await fill(server.ask);
const wanted = expected(await everything(server.ask, queues));
assert.equal(wanted.jobs.size, 10_000);
// what is not in the database yet is in its log
await server.stop("SIGKILL");
const before = hashes();

await check("every job, schedule and setting is as the original showed it", async () => {
  const { code, lines, error } = bring(file, data);
  assert.equal(code, 0, error);
  assert.deepEqual(lines, [
    "queue settings: 4 imported", "group settings: 2 imported", "failed: 1100 imported", "completed: 1690 imported", "active: 300 imported",
    "waiting: 3510 imported", "prioritized: 1000 imported", "delayed: 2100 imported", "waiting-children: 300 imported", "schedules: 20 imported",
  ]);
  server = await gateway(data);
  same(await everything(server.ask, queues), wanted);
}, IMPORT_SECONDS);

await check("parents know what became of their children", async () => {
  const values = async (cmd: string, id: string) => { const { data, values } = await server.ask({ cmd, id }); return values ?? data.values; };
  assert.deepEqual(await values("GetChildrenValues", "parent-1"), { "first-children:child-1-0": { of: "child-1-0" } });
  assert.deepEqual(await values("GetIgnoredChildrenFailures", "parent-3"), { "first-children:child-3-0": "excused" });
});

await check("a running framegate is left alone", async () => {
  const { code, error } = bring(file, data);
  assert.equal(code, 2);
  assert.match(error, /is in use by another process; stop the other framegate/);
});

await check("importing twice changes nothing", async () => {
  await server.stop("SIGTERM");
  const { code, lines } = bring(file, data);
  assert.equal(code, 0);
  for (const line of lines) assert.match(line, /^[a-z -]+: 0 imported, \d+ skipped: already present$/);
  server = await gateway(data);
  same(await everything(server.ask, queues), wanted);
}, IMPORT_SECONDS);

await check("the database and its log are unchanged", async () => assert.deepEqual(hashes(), before));

await check("a database that was closed comes over too, and jobs in the same order", async () => {
  cpSync(file, at("closed.db"));
  cpSync(`${file}-wal`, at("closed.db-wal"));
  let other = await original(at("closed.db"));
  await other.stop("SIGTERM");
  assert.equal(existsSync(at("closed.db-wal")), false);
  const files = readdirSync(home).length;
  assert.equal(bring(at("closed.db"), at("second")).code, 0);
  assert.equal(readdirSync(home).length, files + 1, "nothing is made beside it");
  other = await original(at("closed.db"));
  const order = await firstOf(other, "waiting");
  await other.stop("SIGKILL");
  assert.deepEqual(await firstOf(server, "waiting"), order);
  await server.stop("SIGKILL");
  server = await gateway(at("second"));
  assert.deepEqual(await firstOf(server, "waiting"), order);
}, IMPORT_SECONDS);

const refused = (name: string, spoil: (path: string) => void, reason: RegExp) =>
  check(`refused: ${name}`, async () => {
    const path = at(`${name.replaceAll(" ", "-")}.db`);
    cpSync(at("closed.db"), path);
    spoil(path);
    const { code, error } = bring(path, at("none"));
    assert.equal(code, 2, error);
    assert.match(error, reason);
    assert.match(error, /nothing was imported$/);
    assert.equal(existsSync(at("none")), false);
  });
const write = (path: string, act: (descriptor: number) => void) => { const opened = openSync(path, "r+"); act(opened); closeSync(opened); };
const change = (path: string, sql: string) => { const database = new Database(path); database.run(sql); database.close(); };

await refused("a truncated file", (path) => write(path, (opened) => ftruncateSync(opened, 3_000_000)), /is damaged: /);
await refused("a damaged page", (path) => write(path, (opened) => writeSync(opened, new Uint8Array(4096).fill(7), 0, 4096, 40 * 4096)), /is damaged: /);
await refused("a file of something else", (path) => writeFileSync(path, "no database ".repeat(1000)), /is not a SQLite database/);
await refused("a database of something else", (path) => { rmSync(path); change(path, "CREATE TABLE jobs (id)"); }, /is not a database of bunqueue 2\.9\.5/);
await refused("a newer version", (path) => change(path, "INSERT INTO migrations VALUES (99, 0)"), /has the newer schema version 99/);
await refused("a folder", (path) => { rmSync(path); mkdirSync(path); }, /is not a file;/);
await refused("no file at all", (path) => rmSync(path), /cannot be read: No such file/);

await server.stop("SIGKILL");
finish();
