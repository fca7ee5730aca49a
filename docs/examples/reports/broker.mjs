// What the backend and the worker need of framegate: tokens and HTTP requests.
import { createHmac, randomUUID } from "node:crypto";

export class Broker {
  #secret;

  /**
   * @param {string} url The address of framegate's HTTP listener.
   * @param {string} secret The key in `[auth.jwt]`.
   */
  constructor(url, secret) {
    this.url = url;
    this.#secret = secret;
  }

  /**
   * Signs a JSON Web Token, as any JWT library would.
   * @type {(subject: string, scope: string, seconds?: number) => string}
   */
  sign(subject, scope, seconds = 900) {
    const encode = (value) => Buffer.from(JSON.stringify(value)).toString("base64url");
    const iat = Math.floor(Date.now() / 1000);
    const claims = { iss: "reports", aud: "framegate", sub: subject, scope, iat, exp: iat + seconds };
    const text = `${encode({ alg: "HS256", typ: "JWT" })}.${encode(claims)}`;
    return `${text}.${createHmac("sha256", this.#secret).update(text).digest("base64url")}`;
  }

  /**
   * Sends a GET request, or a POST request if there is a body, and returns the JSON response.
   * @type {(path: string, body?: object, contentType?: string) => Promise<any>}
   */
  async call(path, body, contentType = "application/json") {
    const token = this.sign("app", "write:topic:users.# read:queue:reports");
    const response = await fetch(this.url + path, {
      method: body ? "POST" : "GET",
      headers: { authorization: `Bearer ${token}`, "content-type": contentType },
      body: JSON.stringify(body),
    });
    if (!response.ok) throw new Error(`${path}: ${response.status} ${await response.text()}`);
    return response.json();
  }

  /**
   * Publishes a CloudEvent, and resolves once it is on disk.
   * @type {(topic: string, type: string, data: object) => Promise<unknown>}
   */
  publish(topic, type, data) {
    const event = { specversion: "1.0", id: randomUUID(), source: "/reports", type, data };
    return this.call(`/v1/topics/${topic}/events`, event, "application/cloudevents+json");
  }
}
