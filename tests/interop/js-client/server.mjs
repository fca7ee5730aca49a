// A server that can be killed and restarted on the same data, and the tokens that it accepts.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { createHmac, randomUUID } from "node:crypto";
import { once } from "node:events";
import fs from "node:fs";
import { eventually } from "./harness.mjs";

const LISTENERS = ["http", "amqp", "messagex", "bunqueue", "bunqueue-http", "eventmesh", "eventmesh-http"];
const SECRET = "a secret of at least thirty-two bytes";
export const ADMIN = "the-administrator's-token";

/** The configuration of logins. Tables of further settings may follow it. */
export const LOGINS = `
  [auth]
  anonymous_read = ["public.#"]

  [auth.jwt]
  issuer = "tests"
  audience = "framegate"
  keys = [{ algorithm = "HS256", secret = "${SECRET}" }]

  [[auth.tokens]]
  name = "admin"
  token = "${ADMIN}"
  tags = ["administrator"]
  permissions = [{ vhost = "*", configure = ".*", write = ".*", read = ".*" }]`;

/** Signs a token. No two are equal. */
export function sign(sub, scopes, { seconds = 3600, secret = SECRET, bits = 256, ...claims } = {}) {
  const tagBigInt = (_, value) => (typeof value === "bigint" ? `${value}n` : value);
  const toJson = (value) => JSON.stringify(value, tagBigInt).replace(/"(\d+)n"/g, "$1");
  const encode = (value) => Buffer.from(toJson(value)).toString("base64url");
  const exp = Math.ceil(Date.now() / 1000) + seconds;
  const payload = { iss: "tests", aud: "framegate", sub, exp, jti: randomUUID(), scope: scopes.join(" "), ...claims };
  const text = `${encode({ alg: `HS${bits}`, typ: "JWT" })}.${encode(payload)}`;
  return `${text}.${createHmac(`sha${bits}`, secret).update(text).digest("base64url")}`;
}

export const readScopes = (topics) => topics.map((topic) => `read:topic:${topic}`);
export const roomScopes = (topics) => topics.flatMap((topic) => [`read:topic:${topic}`, `write:topic:${topic}`]);

export class Server {
  /** The HTTP port while the server runs. Each start picks another. @type {number | undefined} */
  port;
  #jobsAddress;
  #child;
  #home;
  #flags;

  constructor(home, configuration, flags = []) {
    this.#home = home;
    this.#flags = flags;
    fs.mkdirSync(home);
    fs.writeFileSync(`${home}/framegate.toml`, configuration);
    process.on("exit", (code) => {
      this.#child?.kill("SIGKILL");
      const lines = fs.readFileSync(`${home}/server.log`, "utf8").split("\n");
      if (code !== 0) console.log(`--- end of ${home}/server.log ---\n${lines.slice(-15).join("\n")}`);
    });
  }

  get url() {
    return `http://127.0.0.1:${this.port}`;
  }

  async start() {
    const home = this.#home;
    fs.rmSync(`${home}/ports`, { force: true });
    const log = fs.openSync(`${home}/server.log`, "a");
    const files = ["--config", `${home}/framegate.toml`, "--data-dir", `${home}/data`, "--ports-file", `${home}/ports`];
    const listeners = LISTENERS.flatMap((name) => ["--listen", `${name}=127.0.0.1:0`]);
    const child = (this.#child = spawn(process.env.FRAMEGATE_BIN, [...files, ...listeners, ...this.#flags], {
      stdio: ["ignore", log, log],
    }));
    fs.closeSync(log);
    const ports = await eventually(
      () => child.exitCode === null && JSON.parse(fs.readFileSync(`${home}/ports`, "utf8")),
    );
    assert.ok(ports, `the server exited with ${child.exitCode}`);
    this.port = Number(ports.http.split(":")[1]);
    this.#jobsAddress = ports["bunqueue-http"];
    return this;
  }

  async kill(signal = "SIGKILL") {
    this.port = undefined;
    this.#child.kill(signal);
    await once(this.#child, "exit");
  }

  /** Calls the admin API. */
  admin(method, path, body) {
    return this.#call(method, `${this.url}/admin/v1/${path}`, body);
  }

  /** Calls the HTTP API of bunqueue. */
  jobs(method, path, body) {
    return this.#call(method, `http://${this.#jobsAddress}/${path}`, body);
  }

  async #call(method, url, body) {
    const headers = { authorization: `Bearer ${ADMIN}`, "content-type": "application/json" };
    const response = await fetch(url, { method, headers, body: JSON.stringify(body) });
    const text = await response.text();
    assert.ok(response.ok, `${method} ${url}: ${response.status} ${text}`);
    return JSON.parse(text);
  }
}
