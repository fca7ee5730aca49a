// An application's own web server: its pages, and the backend that gives them tokens.
import { once } from "node:events";
import fs from "node:fs";
import http from "node:http";
import { json } from "node:stream/consumers";
import { readScopes, roomScopes, sign } from "./server.mjs";

const SCRIPTS = {
  "/app.mjs": "app.mjs",
  "/htmx.js": "node_modules/htmx.org/dist/htmx.js",
  "/htmx-sse.js": "node_modules/htmx-ext-sse/dist/sse.js",
  "/htmx4.js": "node_modules/htmx4/dist/htmx.js",
  "/htmx4-sse.js": "node_modules/htmx4/dist/ext/hx-sse.js",
};

export class Site {
  /** HTML and scripts by path. */
  pages = new Map([["/", "<!doctype html><title>Application</title>"]]);
  /**
   * By user, the lifetimes in seconds of the next tokens. `"down"` fails all requests until it is removed.
   * @type {Map<string, (number | "down")[]>}
   */
  lifetimes = new Map();

  static async open() {
    const site = new Site();
    const listener = http.createServer((request, response) => site.#serve(request, response));
    await once(listener.listen(0, "127.0.0.1").unref(), "listening");
    site.url = `http://127.0.0.1:${listener.address().port}`;
    return site;
  }

  async #serve(request, response) {
    const { pathname, searchParams } = new URL(request.url, this.url);
    const send = (status, type, body) =>
      response.writeHead(status, { "content-type": type, connection: "close" }).end(body);
    if (pathname in SCRIPTS)
      return send(200, "text/javascript", fs.readFileSync(new URL(SCRIPTS[pathname], import.meta.url)));
    const type = pathname.endsWith(".js") ? "text/javascript" : "text/html; charset=utf-8";
    if (this.pages.has(pathname)) return send(200, type, this.pages.get(pathname));
    if (!pathname.endsWith("/token")) return send(404, "text/plain", "not found");
    // The manual's pages post their topics, and have a session cookie.
    const [user, scopes] =
      request.method === "POST"
        ? [request.headers.cookie.replace("user=", ""), roomScopes((await json(request)).topics)]
        : [searchParams.get("user"), readScopes(searchParams.getAll("topic"))];
    const lifetimes = this.lifetimes.get(user) ?? [];
    if (lifetimes[0] === "down") return send(503, "text/plain", "the backend is down");
    send(200, "text/plain", sign(user, scopes, { seconds: lifetimes.shift() }));
  }
}
