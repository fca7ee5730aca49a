// The web application: serves the page, signs users in, issues their tokens and accepts their requests.
import { randomUUID } from "node:crypto";
import { readFile } from "node:fs/promises";
import http from "node:http";
import { text } from "node:stream/consumers";

const FILES = new Map([
  ["/", ["index.html", "text/html"]],
  ["/page.js", ["page.js", "text/javascript"]],
]);
const BODY_BYTES_MAX = 1024;
// The name becomes part of a topic and a scope, where a dot, a space or a wildcard would grant more.
const USER_NAME = /^[a-z0-9]{1,20}$/;

/** @type {(broker: import("./broker.mjs").Broker) => http.Server} */
export function createBackend(broker) {
  /** The user of each session. @type {Map<string, string>} */
  const sessions = new Map();

  /** @type {(request: http.IncomingMessage) => Promise<[status: number, body: string | Buffer, type?: string]>} */
  async function handle(request) {
    if (request.method !== "POST") {
      const [file, type] = FILES.get(request.url) ?? [];
      return file ? [200, await readFile(new URL(file, import.meta.url)), type] : [404, "Not found."];
    }
    if (!(request.headers["content-length"] <= BODY_BYTES_MAX)) return [413, "The request is too long."];
    const body = await text(request);

    // This stands in for your own login: it asks for no password.
    if (request.url === "/api/login") {
      if (!USER_NAME.test(body)) return [400, "A name has 1 to 20 lowercase letters or digits."];
      const id = randomUUID();
      sessions.set(id, body);
      return [200, JSON.stringify({ id, user: body, broker: broker.url }), "application/json"];
    }
    const user = sessions.get(request.headers["x-session"]);
    if (!user) return [401, "Sign in first."];

    if (request.url === "/api/token") {
      const token = broker.sign(user, `subscribe:topic:users.${user}.#`);
      return [200, token];
    }
    if (request.url === "/api/reports") {
      const report = { id: randomUUID(), user, title: body };
      await broker.publish(`users.${user}.reports`, "report.requested", report);
      return [202, report.id];
    }
    return [404, "Not found."];
  }

  return http.createServer(async (request, response) => {
    const [status, body, type = "text/plain"] = await handle(request).catch((error) => {
      console.error(`backend: ${error.message}`);
      return [503, "The request failed. Try again."];
    });
    response.writeHead(status, { "content-type": `${type}; charset=utf-8` }).end(body);
  });
}
