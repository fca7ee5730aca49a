// Every SSE and WebSocket route, the admin API and agent cards, through the proxy.
import assert from "node:assert/strict";
import { on, once } from "node:events";
import WebSocket from "ws";
import { check, event } from "./checks.mjs";
import { token } from "./servers.mjs";

const MARK = "through-the-proxy";

class Client {
  constructor(origin) {
    this.origin = origin;
    this.headers = { origin, authorization: `Bearer ${token}` };
  }

  async send(path, body, { method = body ? "POST" : "GET", headers } = {}) {
    const response = await fetch(this.origin + path, {
      method, body: JSON.stringify(body), headers: { ...this.headers, "content-type": "application/json", ...headers },
    });
    if (!response.ok) throw new Error(`${method} ${path}: ${response.status} ${await response.text()}`);
    return response;
  }

  async json(...request) {
    return (await this.send(...request)).json();
  }

  // The stream stays open, so a buffering proxy would never deliver `expected`.
  async sse(path, { body, trigger, expected = MARK }) {
    const response = await this.send(path, body);
    assert.match(response.headers.get("content-type"), /^text\/event-stream/);
    await trigger?.();
    let text = "";
    for await (const chunk of response.body.pipeThrough(new TextDecoderStream())) {
      text += chunk;
      if (text.includes(expected)) return;
    }
    assert.fail(`the stream ended without ${expected}: ${text}`);
  }

  async websocket(path, { protocols = [], trigger }) {
    const socket = new WebSocket(this.origin + path, protocols, { headers: this.headers });
    const messages = on(socket, "message");
    await once(socket, "open");
    await trigger(socket);
    for await (const [message] of messages) if (String(message).includes(MARK)) break;
    socket.close();
  }

  publish(topic, attributes) {
    const headers = { "content-type": "application/cloudevents+json" };
    const body = { ...event(crypto.randomUUID(), { text: MARK }), ...attributes };
    return this.json(`/broker/v1/topics/${topic}/events`, body, { headers });
  }
}

async function cloudEvents(client) {
  const trigger = () => client.publish("news");
  await check("CloudEvents SSE", () => client.sse("/broker/v1/sse?topic=news", { trigger }));
  await check("CloudEvents WebSocket binding", () =>
    client.websocket("/broker/v1/ws?topic=news&from=earliest", { protocols: ["cloudevents.json"], trigger }));
  await check("CloudEvents WebSocket operations", () => client.websocket("/broker/v1/ws", {
    trigger: (socket) => socket.send(JSON.stringify({ op: "subscribe", sub: "s", topic: "news", from: "earliest" })),
  }));
}

async function bunqueue(client) {
  const trigger = () => client.json(`/jobs/queues/${MARK}/jobs`, { data: 1 });
  for (const scope of ["", `/queues/${MARK}`]) {
    await check(`bunqueue /events${scope}`, () => client.sse(`/jobs/events${scope}`, { trigger }));
    await check(`bunqueue /ws${scope}`, () => client.websocket(`/jobs/ws${scope}`, { trigger }));
  }
}

async function eventMesh(client) {
  for (const transport of ["sse", "websocket"]) {
    await check(`EventMesh stream over ${transport}`, async () => {
      await client.json("/mesh/events/subscribe", { clientId: transport, topic: "mesh", mode: "BROADCAST" });
      await client[transport](`/mesh/events/stream?clientId=${transport}`, { trigger: () => client.publish("mesh") });
    });
  }
  await check("EventMesh session subscription", () => client.sse("/mesh/session/subscribe/s", {
    trigger: () => client.json("/mesh/session/publish/s", { seq: 0, chunk: MARK }),
  }));
  await check("EventMesh session turn", async () => {
    const agent = (action) => client.json(`/mesh/agent/${action}`, { agentId: "worker" });
    await agent("register");
    await agent("ready");
    const { sessionId } = await client.json("/mesh/session/open", { clientId: "c" });
    await client.sse(`/mesh/session/stream/${sessionId}`, {
      body: { prompt: "hi" }, trigger: () => agent("unregister"), expected: "the agent is gone",
    });
  });
}

async function a2a(client) {
  const agent = "/broker/a2a/agents/echo";
  const rpc = (method, params) => ({ jsonrpc: "2.0", id: 1, method, params });
  const message = () => ({ message: { messageId: crypto.randomUUID(), role: "ROLE_USER", parts: [{ text: "hi" }] } });
  await check("agent cards name the proxy, whatever the client claims", async () => {
    await client.send(`${agent}/card?via=queue`, { name: "echo" }, { method: "PUT" });
    const headers = { "x-forwarded-host": "forged.example", "x-forwarded-prefix": "/forged" };
    for (const path of [agent, "/broker/a2a/topics/news"]) {
      const card = await client.json(`${path}/.well-known/agent-card.json`, undefined, { headers });
      assert.equal(card.supportedInterfaces[0].url, client.origin + path);
    }
  });
  await check("A2A task streams", async () => {
    const { taskId } = await client.json("/broker/a2a/tasks", { targetAgent: "echo", message: "hi" });
    await client.sse(`/broker/a2a/tasks/${taskId}/stream`, { expected: taskId });
    await client.sse(`${agent}/tasks/${taskId}:subscribe`, { expected: taskId });
  });
  await check("A2A message streams", async () => {
    const requests = (wait) => client.json(`/broker/v1/queues/a2a/agents/echo/requests/events?ack=auto&wait=${wait}`);
    const reply = async () => {
      const [{ replyto, emcorrelationid }] = await requests(20);
      await client.publish(replyto, { emcorrelationid });
    };
    await requests(0); // Discards the request of the previous check.
    await Promise.all([client.sse(agent, { body: rpc("SendStreamingMessage", message()) }), reply()]);
    await Promise.all([client.sse(`${agent}/message:stream`, { body: message() }), reply()]);
  });
  await check("A2A topic stream", () => client.sse("/broker/a2a/topics/news", {
    body: rpc("SubscribeToTask", { id: "news" }), trigger: () => client.publish("news"),
  }));
}

async function admin(client) {
  await check("admin calls with the proxy's origin and an escaped name", async () => {
    await client.json("/broker/admin/v1/queues", { name: "a/b c" });
    assert.equal((await client.json("/broker/admin/v1/queues/a%2Fb%20c")).name, "a/b c");
    await client.json("/broker/admin/v1/queues/a%2Fb%20c", undefined, { method: "DELETE" });
  });
  await check("admin calls from another origin are refused", () => assert.rejects(
    client.send("/broker/admin/v1/queues", { name: "q" }, { headers: { origin: "https://other.example" } }), /: 403 /));
}

export async function checkRoutes(origin) {
  for (const checks of [cloudEvents, bunqueue, eventMesh, a2a, admin]) await checks(new Client(origin));
}
