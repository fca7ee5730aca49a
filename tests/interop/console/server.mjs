// A server with TLS and logins that can be killed and restarted on the same port and data.
import fs from "node:fs";
import { Gateway } from "./processes.mjs";

/** Base64, so it has characters that a WebSocket subprotocol cannot carry. */
export const TOKEN = "c2Vj/mV0+dG9rZW4=";
export const ADMIN = { user: "admin", password: "pässword: 1" };

const EVERYTHING = 'permissions = [{ vhost = "*", configure = ".*", write = ".*", read = ".*" }]';

export class Server extends Gateway {
  /** @param {string} home A folder that holds server.pem and server.key. */
  constructor(home) {
    fs.writeFileSync(`${home}/token`, TOKEN);
    fs.writeFileSync(`${home}/password`, ADMIN.password);
    super(
      `${home}/main`,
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
      ["mqtt"],
    );
  }

  /** @returns {string} */
  get url() {
    return `https://${this.addresses.http.replace("127.0.0.1", "localhost")}`;
  }
}
