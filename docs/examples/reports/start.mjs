// Starts framegate, the backend and the worker. docs/guides/tutorial.md explains them.
// PORT and BROKER_PORT change the ports, and FRAMEGATE_BIN names the server's binary.
import { spawn } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import fs from "node:fs";
import { resolve } from "node:path";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { createBackend } from "./backend.mjs";
import { Broker } from "./broker.mjs";
import { runWorker } from "./worker.mjs";

const { PORT = "3000", BROKER_PORT = "3001", FRAMEGATE_BIN } = process.env;
const DAY_S = 24 * 3600;

/** @type {(path: string) => string} */
const beside = (path) => fileURLToPath(new URL(path, import.meta.url));
/** @type {(text: string) => string} */
const quoted = (text) => `'${text.replaceAll("'", "'\\''")}'`;

/** @type {(message: string) => never} */
function fail(message) {
  console.error(message);
  process.exit(1);
}

fs.mkdirSync("reports-data", { recursive: true, mode: 0o700 });
if (!fs.existsSync("reports-data/secret")) fs.writeFileSync("reports-data/secret", randomBytes(32).toString("hex"));

const builds = ["debug", "release"].map((profile) => beside(`../../../target/${profile}/framegate`));
const binary = FRAMEGATE_BIN ?? builds.find((path) => fs.existsSync(path)) ?? "framegate";
const config = beside("framegate.toml");
const server = spawn(binary, ["--config", config, "--listen", `http=127.0.0.1:${BROKER_PORT}`], {
  stdio: ["ignore", "pipe", "inherit"],
  // Otherwise Ctrl-C would reach the server twice, and a second signal cuts its connections.
  detached: true,
});
server.on("error", () => fail(`Cannot run ${binary}. Build it with \`cargo build --locked\`, or set FRAMEGATE_BIN.`));
server.on("exit", (code) => process.exit(code ?? 1));
process.on("exit", () => server.kill());
const stopping = new AbortController();
stopping.signal.onabort = () => server.kill();
for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.on(signal, () => stopping.abort());

// The server prints "http ADDRESS" once it is ready.
const [line] = await once(createInterface(server.stdout), "line");
const broker = new Broker(line.replace(" ", "://"), fs.readFileSync("reports-data/secret", "utf8"));

const operator = broker.sign("operator", "tag:administrator configure:vhost:* write:vhost:* read:vhost:*", DAY_S);
// `framegate jwt sign` reads this copy, whose absolute paths work in any directory.
const shellConfig = resolve("reports-data/framegate.toml");
const absolute = (/** @type {string} */ path) => JSON.stringify(resolve(JSON.parse(path)));
fs.writeFileSync(shellConfig, fs.readFileSync(config, "utf8").replace(/"reports-data\/\w+"/g, absolute));
const shell = `export FRAMEGATE_URL=${broker.url} FRAMEGATE_TOKEN=${operator} FRAMEGATE_CONFIG=${quoted(shellConfig)}
framegate() { command ${quoted(binary.includes("/") ? resolve(binary) : binary)} "$@"; }
`;
fs.writeFileSync("reports-data/env", shell);

const backend = createBackend(broker).listen(Number(PORT), "127.0.0.1");
backend.on("error", (error) => fail(`${error.message}. Set PORT to use another port.`));
await once(backend, "listening");
console.log(`Application: http://127.0.0.1:${backend.address().port}/\nConsole:     ${broker.url}/`);
await runWorker(broker, stopping.signal);
