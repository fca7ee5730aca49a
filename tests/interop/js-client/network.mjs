// A TCP proxy in front of a test server, which fails as networks do.
import { once } from "node:events";
import net from "node:net";

export class Network {
  /** While true, all bytes and closes vanish. */
  isSilent = false;
  /** While true, new connections are reset. */
  isRefusing = false;
  /** The next connection that the server answers with this text is reset instead. @type {string | undefined} */
  resetAt;
  /** What happens to WebSocket upgrades. @type {"passed" | "stripped" | "unanswered"} */
  upgrades = "passed";
  /** Changes what passes in either direction. @type {((text: string) => string) | undefined} */
  rewrite;
  /** The number of connections so far. */
  accepted = 0;
  /** What the clients have sent, one entry for each connection. @type {{text: string, isOpen: boolean, isAbandoned?: boolean}[]} */
  connections = [];
  /** What the server has sent, if this is a string. @type {string | undefined} */
  responses;
  receivedBytes = 0;
  #sockets = new Set();

  /** @param {import("./server.mjs").Server} server */
  static async open(server) {
    const network = new Network();
    const listener = net.createServer({ noDelay: true }, (client) => network.#relay(client, server.port));
    await once(listener.listen(0, "127.0.0.1").unref(), "listening");
    network.url = `http://127.0.0.1:${listener.address().port}`;
    return network;
  }

  /** The request lines and headers so far, and WebSocket frames as noise. */
  get sent() {
    return this.connections.map(({ text }) => text).join("\n");
  }

  /** Counts the requests for event streams and WebSockets. */
  get streams() {
    return this.sent.match(/GET \/v1\/(sse|ws)[? ]/g)?.length ?? 0;
  }

  /** Lets the open event streams and WebSockets die without a notice, as when a device sleeps. */
  abandonStreams() {
    for (const connection of this.connections) connection.isAbandoned = /GET \/v1\/(sse|ws)/.test(connection.text);
  }

  /** Resets every connection, and ends the silence. */
  reset() {
    for (const socket of this.#sockets) {
      if (socket.connecting || socket.writableEnded) socket.destroy();
      else socket.resetAndDestroy();
    }
    this.isSilent = false;
  }

  #relay(client, port) {
    this.accepted++;
    client.on("error", () => {});
    if (this.isRefusing || !port) return client.resetAndDestroy();
    const server = net.connect({ port, host: "127.0.0.1", noDelay: true }).on("error", () => {});
    const connection = { text: "", isOpen: true };
    this.connections.push(connection);
    client.on("data", (bytes) => (connection.text += bytes.toString("latin1")));
    client.on("close", () => (connection.isOpen = false));
    server.on("data", (bytes) => {
      this.receivedBytes += bytes.length;
      if (this.responses !== undefined) this.responses += bytes.toString("latin1");
      if (!this.resetAt || !bytes.includes(this.resetAt)) return;
      this.resetAt = undefined;
      client.resetAndDestroy();
    });
    this.#forward(client, server, connection);
    this.#forward(server, client, connection);
  }

  #alter(bytes) {
    if (this.rewrite) return Buffer.from(this.rewrite(bytes.toString("latin1")), "latin1");
    if (this.upgrades === "passed" || !bytes.includes("GET /v1/ws")) return bytes;
    return this.upgrades === "stripped" ? `${bytes}`.replace(/^(upgrade|connection):.*\r\n/gim, "") : "";
  }

  #forward(from, to, connection) {
    this.#sockets.add(from);
    const isSilent = () => this.isSilent || connection.isAbandoned;
    from.on("data", (bytes) => isSilent() || to.write(this.#alter(bytes)) || from.pause());
    to.on("drain", () => from.resume());
    from.on("close", () => {
      this.#sockets.delete(from);
      if (!isSilent()) to.destroySoon();
    });
  }
}
