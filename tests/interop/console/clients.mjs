// The clients that prepare and verify what the console shows.
import assert from "node:assert/strict";
import amqplib from "amqplib";

const WORKER = "worker";

export class Clients {
  /** @type {Promise<unknown> | undefined} */
  #workerCreated;

  /**
   * @param {string} url The console's URL, without the final slash.
   * @param {string} token An administrator's token.
   * @param {{addresses: Record<string, string>}} server
   */
  constructor(url, token, server) {
    this.url = url;
    this.token = token;
    this.server = server;
  }

  /** @type {(method: string, url: string, body?: unknown, type?: string) => Promise<any>} */
  async #send(method, url, body, type = "application/json") {
    const headers = { authorization: `Bearer ${this.token}`, "content-type": type };
    const response = await fetch(url, { method, headers, body: JSON.stringify(body) });
    const text = await response.text();
    assert.ok(response.ok, `${method} ${url}: ${response.status} ${text}`);
    return text && JSON.parse(text);
  }

  /** @type {(method: string, path: string, body?: unknown) => Promise<any>} */
  http(method, path, body) {
    return this.#send(method, `${this.url}/${path}`, body);
  }

  /** @type {(method: string, path: string, body?: unknown) => Promise<any>} */
  admin(method, path, body) {
    return this.http(method, `admin/v1/${path}`, body);
  }

  /** @type {(method: string, path: string, body?: unknown) => Promise<any>} */
  jobs(method, path, body) {
    return this.#send(method, `http://${this.server.addresses["bunqueue-http"]}/${path}`, body);
  }

  /** @type {(topic: string, id: string, data: unknown, attributes?: object) => Promise<any>} */
  publish(topic, id, data, attributes = {}) {
    const event = { specversion: "1.0", id, source: "/test", type: "test", data, ...attributes };
    const url = `${this.url}/v1/topics/${encodeURIComponent(topic)}/events`;
    return this.#send("POST", url, event, "application/cloudevents+json");
  }

  /**
   * Opens an AMQP connection without heartbeats, which a stalled machine could miss.
   * @param {string} name The connection's name in the console.
   * @param {{vhost?: string, username?: string, password?: string}} options
   */
  async amqp(name, { vhost = "/", username = WORKER, password = WORKER } = {}) {
    // AMQP does not take a token, so the clients share a user.
    const permissions = [{ vhost: "*", configure: ".*", write: ".*", read: ".*" }];
    await (this.#workerCreated ??= this.admin("PUT", `users/${WORKER}`, { password: WORKER, permissions }));
    const [hostname, port] = this.server.addresses.amqp.split(":");
    const connection = await amqplib.connect(
      { hostname, port: Number(port), vhost: encodeURIComponent(vhost), heartbeat: 0 },
      {
        credentials: amqplib.credentials.plain(username, password),
        clientProperties: { connection_name: name },
      },
    );
    // The tests close connections from the server's side on purpose.
    connection.on("error", () => {});
    const closed = new Promise((resolve) => connection.on("close", resolve));
    return { connection, closed, channel: await connection.createConfirmChannel() };
  }

  /**
   * Adds a job, and lets its only attempt fail.
   * @type {(queue: string, id: string, text: string) => Promise<void>}
   */
  async failJob(queue, id, text) {
    const [jobs, job] = [`queues/${encodeURIComponent(queue)}/jobs`, `jobs/${encodeURIComponent(id)}`];
    await this.jobs("POST", jobs, { jobId: id, name: "welcome", maxAttempts: 1, data: { text } });
    assert.equal((await this.jobs("GET", `${jobs}?timeout=30000`)).job.id, id);
    await this.jobs("POST", `${job}/logs`, { message: `no answer for ${text}`, level: "warn" });
    await this.jobs("POST", `${job}/fail`, { error: `refused: ${text}` });
  }
}
