// The two servers, on free ports of loopback, each with files of its own.
import { spawn, type ChildProcess } from "node:child_process";
import { existsSync, openSync, readFileSync, rmSync } from "node:fs";
import { connect, createServer } from "node:net";
import { TcpConnectionPool } from "bunqueue/client";
import { asking, type Ask } from "./fill";

export type Server = { ask: Ask; stop: (signal: NodeJS.Signals) => Promise<void> };

export async function until<T>(what: string, test: () => T | Promise<T>): Promise<NonNullable<Awaited<T>>> {
  const end = Date.now() + 25_000;
  for (;;) {
    const value = await Promise.resolve().then(test).catch(() => null);
    if (value) return value as NonNullable<Awaited<T>>;
    if (Date.now() > end) throw new Error(`${what}: not within 25 s`);
    await Bun.sleep(20);
  }
}

const freePort = () => new Promise<number>((found) => {
  const socket = createServer((connection) => connection.end()).listen(0, "127.0.0.1", () => {
    const { port } = socket.address() as { port: number };
    // A connection in TIME_WAIT keeps the system from giving the port to another process.
    connect(port, "127.0.0.1").resume().on("close", () => socket.close(() => found(port)));
  });
});

const running = new Set<ChildProcess>();
process.on("exit", () => running.forEach((child) => child.kill("SIGKILL")));

function start(command: string, args: string[], log: string, env = process.env) {
  const to = openSync(log, "w");
  const child = spawn(command, args, { stdio: ["ignore", to, to], env });
  running.add(child);
  const ended = new Promise<void>((done) => child.on("exit", () => { running.delete(child); done(); }));
  return { child, ended };
}

async function connected(port: number, { child, ended }: ReturnType<typeof start>): Promise<Server> {
  const pool = new TcpConnectionPool({ host: "127.0.0.1", port, poolSize: 1 });
  await until("a connection", async () => { await pool.connect(); return true; });
  return {
    ask: asking(pool),
    async stop(signal) {
      // killed first: a connection that ends gives back what it holds
      if (signal === "SIGTERM") pool.close();
      child.kill(signal);
      await ended;
      pool.close();
    },
  };
}

// The original server on a database.
export async function original(file: string): Promise<Server> {
  const [tcp, http] = [await freePort(), await freePort()];
  const args = ["node_modules/bunqueue/dist/cli/index.js", "start", "--host", "127.0.0.1", "--tcp-port", `${tcp}`, "--http-port", `${http}`, "--data-path", file];
  const process_ = start("node_modules/.bin/bun", args, `${file}.log`, { ...process.env, RATE_LIMIT_MAX_REQUESTS: "1000000000" });
  const server = await connected(tcp, process_);
  // bunqueue listens before it installs its SIGTERM handler, but replies only afterwards.
  await server.ask({ cmd: "Ping" });
  return server;
}

const framegate = process.env.FRAMEGATE_BIN!;

// framegate on a data directory.
export async function gateway(folder: string): Promise<Server> {
  const ports = `${folder}.ports`;
  rmSync(ports, { force: true });
  const listen = ["http", "messagex", "amqp", "bunqueue", "bunqueue-http", "eventmesh", "eventmesh-http"].flatMap((name) => ["--listen", `${name}=${name === "bunqueue" ? "127.0.0.1:0" : "off"}`]);
  const process_ = start(framegate, ["--data-dir", folder, "--ports-file", ports, ...listen], `${folder}.log`);
  const addresses = await until("framegate's ports", () => existsSync(ports) && JSON.parse(readFileSync(ports, "utf8")));
  return connected(Number(addresses.bunqueue.split(":")[1]), process_);
}

// `framegate import`: its exit code, and what it says.
export function bring(file: string, folder: string) {
  const { exitCode, stdout, stderr } = Bun.spawnSync([framegate, "import", "bunqueue", file, "--data-dir", folder]);
  return { code: exitCode, lines: stdout.toString().trim().split("\n"), error: stderr.toString().trim() };
}
