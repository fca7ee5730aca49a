// Starts servers on free ports: framegate, and nginx with the configuration in the documentation.
import { spawn } from "node:child_process";
import { once } from "node:events";
import fs from "node:fs";
import net from "node:net";
import { eventually } from "./harness.mjs";

/** @typedef {import("node:child_process").ChildProcess} ChildProcess */

const LISTENERS = ["http", "amqp", "messagex", "bunqueue", "bunqueue-http", "eventmesh", "eventmesh-http"];

/**
 * Starts a process that ends with the suite. If the suite fails, the end of its `log` is printed.
 * @type {(log: string, command: string, args: string[]) => ChildProcess}
 */
export function launchProcess(log, command, args) {
  const output = fs.openSync(log, "w");
  const child = spawn(command, args, { stdio: ["ignore", output, output] });
  fs.closeSync(output);
  process.setMaxListeners(process.getMaxListeners() + 1).on("exit", (code) => {
    child.kill("SIGKILL");
    const lines = fs.readFileSync(log, "utf8").split("\n");
    if (code !== 0) console.log(`--- end of ${log} ---\n${lines.slice(-40).join("\n")}`);
  });
  return child;
}

/** @type {(child: ChildProcess) => Promise<void>} */
export async function kill(child) {
  if (child.kill("SIGKILL")) await once(child, "exit");
}

/** A server that can be killed, and restarted on the same HTTP port and data. */
export class Gateway {
  /** @type {Record<string, string>} */
  addresses = {};
  /** @type {ChildProcess | undefined} */
  #child;
  #base;
  #listeners;

  /**
   * @param {string} base The path of its data, and with suffixes that of its other files.
   * @param {string} config
   * @param {string[]} [listeners] Those that are off by default.
   */
  constructor(base, config, listeners = []) {
    this.#base = base;
    this.#listeners = [...LISTENERS, ...listeners];
    this.configure(config);
  }

  /** @param {string} config The configuration from the next start on. */
  configure(config) {
    fs.writeFileSync(`${this.#base}.toml`, config);
  }

  async start() {
    const base = this.#base;
    fs.rmSync(`${base}.ports`, { force: true });
    const address = (name) => (name === "http" && this.addresses.http) || "127.0.0.1:0";
    this.#child = launchProcess(`${base}.log`, process.env.FRAMEGATE_BIN, [
      ...["--config", `${base}.toml`, "--data-dir", base, "--ports-file", `${base}.ports`],
      ...this.#listeners.flatMap((name) => ["--listen", `${name}=${address(name)}`]),
    ]);
    this.addresses = await eventually(() => JSON.parse(fs.readFileSync(`${base}.ports`, "utf8")));
  }

  kill() {
    return kill(this.#child);
  }
}

/**
 * Returns the first code block of a language in the section about nginx. `home` stands for /etc/framegate.
 * @type {(home: string, page: string, language: string) => string}
 */
export function documented(home, page, language) {
  const section = fs.readFileSync(page, "utf8").split(/^#+ nginx$/m)[1];
  const block = section.split(`\`\`\`${language}\n`)[1].split("```")[0];
  return block.replaceAll("/etc/framegate", home);
}

/** nginx cannot listen on port 0. A connection in TIME_WAIT keeps the system from giving the port to another process. */
async function freePort() {
  const probe = net.createServer((connection) => connection.end()).listen(0, "127.0.0.1");
  await once(probe, "listening");
  const { port } = probe.address();
  await once(net.connect(port, "127.0.0.1").resume(), "close");
  await once(probe.close(), "close");
  return port;
}

/**
 * Starts nginx as `page` configures it, with the certificate in `home`.
 * @type {(home: string, page: string, upstreams: Record<string, string>) => Promise<{origin: string, child: ChildProcess}>}
 */
export async function startProxy(home, page, upstreams) {
  const port = await freePort();
  const listeners = { 8080: "http", 6790: "bunqueue-http", 10105: "eventmesh-http" };
  const site = documented(home, page, "nginx")
    .replace(/127\.0\.0\.1:(\d+)/g, (_, standard) => upstreams[listeners[standard]])
    .replace("listen 443", `listen 127.0.0.1:${port}`);
  const base = `${home}/nginx-${port}`;
  const paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((kind) => `${kind}_temp_path ${base}-${kind};`);
  // Compression makes entity tags weak.
  fs.writeFileSync(
    `${base}.conf`,
    `daemon off; master_process off; pid ${base}.pid; error_log stderr;
    events {}
    http { access_log off; gzip on; gzip_types application/json; ${paths.join(" ")}\n${site} }`,
  );
  const child = launchProcess(`${base}.log`, "nginx", ["-e", "stderr", "-c", `${base}.conf`]);
  await eventually(() => fs.statSync(`${base}.pid`));
  return { origin: `https://localhost:${port}`, child };
}
