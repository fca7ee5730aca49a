// A server with TLS and logins that can be killed and restarted on the same port and data.
import { spawn } from "node:child_process";
import { once } from "node:events";
import fs from "node:fs";
import { eventually } from "./harness.mjs";

/** Base64, so it has characters that a WebSocket subprotocol cannot carry. */
export const TOKEN = "c2Vj/mV0+dG9rZW4=";
export const ADMIN = { user: "admin", password: "pässword: 1" };

const LISTENERS = ["amqp", "messagex", "bunqueue", "bunqueue-http", "eventmesh", "eventmesh-http", "mqtt"];
const EVERYTHING = 'permissions = [{ vhost = "*", configure = ".*", write = ".*", read = ".*" }]';

export class Server {
  /** @type {Record<string, string>} */
  addresses = { http: "127.0.0.1:0" };
  /** @type {import("node:child_process").ChildProcess | undefined} */
  #child;
  #home;

  /** @param {string} home A folder that holds server.pem and server.key. */
  constructor(home) {
    this.#home = home;
    fs.writeFileSync(`${home}/token`, TOKEN);
    fs.writeFileSync(`${home}/password`, ADMIN.password);
    fs.writeFileSync(
      `${home}/framegate.toml`,
      `
      [http]
      trusted_proxies = ["127.0.0.1"]

      [listeners.http.tls]
      certificate_file = "${home}/server.pem"
      key_file = "${home}/server.key"

      [protocols.cloudevents.webhooks]
      plain_http = true
      handshake_required = false
      allow_addresses = ["127.0.0.1"]

      [[auth.users]]
      name = "${ADMIN.user}"
      password_file = "${home}/password"
      tags = ["administrator"]
      ${EVERYTHING}

      [[auth.tokens]]
      name = "automation"
      token_file = "${home}/token"
      tags = ["administrator"]
      ${EVERYTHING}`,
    );
    process.on("exit", (code) => {
      this.#child?.kill("SIGKILL");
      const lines = fs.readFileSync(`${home}/server.log`, "utf8").split("\n");
      if (code !== 0) console.log(`--- end of the server's log ---\n${lines.slice(-40).join("\n")}`);
    });
  }

  /** @returns {string} */
  get url() {
    return `https://${this.addresses.http.replace("127.0.0.1", "localhost")}`;
  }

  async start() {
    const home = this.#home;
    fs.rmSync(`${home}/ports`, { force: true });
    const log = fs.openSync(`${home}/server.log`, "a");
    const listen = [`http=${this.addresses.http}`, ...LISTENERS.map((name) => `${name}=127.0.0.1:0`)];
    this.#child = spawn(
      process.env.FRAMEGATE_BIN,
      [
        ...[
          "--config",
          `${home}/framegate.toml`,
          "--data-dir",
          `${home}/data`,
          "--ports-file",
          `${home}/ports`,
        ],
        ...listen.flatMap((listener) => ["--listen", listener]),
      ],
      { stdio: ["ignore", log, log] },
    );
    fs.closeSync(log);
    this.addresses = await eventually(() => JSON.parse(fs.readFileSync(`${home}/ports`, "utf8")));
  }

  async kill() {
    this.#child.kill("SIGKILL");
    await once(this.#child, "exit");
  }
}
