// The application's web server: it serves the page, authorizes its subscriptions and receives webhooks.
import { once } from "node:events";
import fs from "node:fs";
import http from "node:http";
import { text } from "node:stream/consumers";

const SCRIPTS = {
  "/pusher.js": "pusher-js/dist/web/pusher-with-encryption.js",
  "/echo.js": "laravel-echo/dist/echo.js",
};
const PAGE = `<!doctype html><meta charset="utf-8">
  <script src="/pusher.js"></script>
  <script type="module">import Echo from "/echo.js"; window.Echo = Echo;</script>`;

export class Site {
  /** The server library that signs. */
  backend;
  /** The headers and body of each webhook request. */
  webhooks = [];

  async start() {
    const server = http.createServer(async (request, response) => {
      const [type, body] = await this.#respond(request, await text(request));
      response.writeHead(200, { "content-type": type }).end(body);
    });
    await once(server.listen(0, "127.0.0.1"), "listening");
    this.url = `http://127.0.0.1:${server.address().port}`;
    return this;
  }

  async #respond({ url, headers, rawHeaders }, body) {
    const json = (value) => ["application/json", JSON.stringify(value)];
    const { socket_id, channel_name } = Object.fromEntries(new URLSearchParams(body));
    // This header stands in for the application's session cookie.
    const id = headers["x-user"];
    if (url.endsWith("/auth")) {
      const member = channel_name.startsWith("presence-") ? { user_id: id, user_info: { name: id } } : undefined;
      return json(await this.backend.authorize(socket_id, channel_name, member));
    }
    if (url.endsWith("/user-auth")) return json(await this.backend.authenticate(socket_id, { id }));
    if (url === "/webhook") {
      this.webhooks.push({ headers, rawHeaders, body });
      return json({});
    }
    if (url in SCRIPTS) return ["text/javascript", fs.readFileSync(`${import.meta.dirname}/node_modules/${SCRIPTS[url]}`)];
    return ["text/html", PAGE];
  }
}
