// One object of every kind, with markup in each name and payload, and the pages that show them.
import { once } from "node:events";
import http from "node:http";
import { openSession } from "./sessions.mjs";

export const MARKUP = "<img src=x onerror=alert(1)>";
export const EMPTY_VHOST = "empty";

/**
 * @typedef {object} PageSpec
 * @property {string} name
 * @property {string} path
 * @property {boolean} [hasMarkup] Whether the page shows `MARKUP`.
 * @property {boolean} [canBeEmpty] Whether the page has an empty state in a new vhost.
 * @property {boolean} [isForAdministrators]
 */

/** @type {(clients: import("./clients.mjs").Clients) => Promise<PageSpec[]>} */
export async function createObjects(clients) {
  const name = encodeURIComponent(MARKUP);
  await clients.admin("PUT", `vhosts/${EMPTY_VHOST}`, { description: MARKUP });

  const { channel } = await clients.amqp(MARKUP);
  const queue = `queue ${MARKUP}`;
  await channel.assertExchange(MARKUP, "topic");
  await channel.assertQueue(queue);
  await channel.bindQueue(queue, MARKUP, MARKUP);
  channel.publish(MARKUP, MARKUP, Buffer.from(MARKUP), {
    contentType: "text/html",
    headers: { note: MARKUP },
  });
  channel.publish(MARKUP, `unbound ${MARKUP}`, Buffer.from(MARKUP), { messageId: MARKUP });
  await channel.waitForConfirms();
  await channel.consume(queue, () => {});
  const queuePath = `queues/${encodeURIComponent(queue)}`;
  const [{ seq }] = (await clients.admin("GET", `${queuePath}/messages`)).messages;
  const [{ id: connection }] = (await clients.admin("GET", `connections?search=${name}`)).connections;

  (await openSession(clients, MARKUP, MARKUP)).destroy();
  await clients.admin("POST", "retained", { key: `retained.${MARKUP}`, data: MARKUP });
  await clients.admin("DELETE", `topics/retained.${name}`);

  await clients.admin("POST", "routes", { name: MARKUP, from: `topic:${MARKUP}`, to: "queue:copies" });
  await clients.publish(MARKUP, MARKUP, MARKUP);
  await clients.http("GET", `v1/topics/${name}/events?group=readers&wait=0`);
  await clients.failJob("markup", "job-1", MARKUP);
  await clients.jobs("POST", "crons", { name: MARKUP, queue: "markup", schedule: "@yearly", data: {} });

  const receiver = http
    .createServer(({ url }, response) => response.writeHead(url === "/hook" ? 200 : 400).end())
    .listen(0, "127.0.0.1");
  await once(receiver, "listening");
  const sink = `http://127.0.0.1:${receiver.address().port}/hook`;
  const webhook = await clients.http("POST", "v1/subscriptions", {
    sink,
    handshake: false,
    config: { topic: MARKUP },
  });

  await clients.http("PUT", "a2a/agents/teller/card?via=queue", { name: "teller" });
  const message = { messageId: "1", role: "ROLE_USER", parts: [{ text: MARKUP }] };
  const params = { message, configuration: { returnImmediately: true } };
  await clients.http("POST", "a2a/agents/teller", { jsonrpc: "2.0", id: 1, method: "SendMessage", params });

  const policy = { pattern: MARKUP, apply_to: "queues", definition: { "max-length": 1000 } };
  await clients.admin("PUT", `policies/${name}`, policy);
  await clients.admin("PUT", `operator-policies/${name}`, policy);
  await clients.admin("PUT", `schemas/${name}`, { pattern: "checked.#", schema: { title: MARKUP } });
  const permissions = [{ vhost: "/", configure: MARKUP, write: "", read: ".*" }];
  await clients.admin("PUT", `users/${name}`, { tags: ["monitoring"], permissions });
  await clients.admin("POST", "tokens", { name: `token ${MARKUP}`, permissions });

  const detail = { hasMarkup: true };
  const list = { hasMarkup: true, canBeEmpty: true };
  const restricted = { hasMarkup: true, isForAdministrators: true };
  return [
    { name: "overview", path: "overview", canBeEmpty: true },
    { name: "problems", path: "problems", ...list },
    { name: "flow", path: "flow?max=100", ...list },
    { name: "queues", path: "queues", ...list },
    { name: "queue", path: queuePath, ...detail },
    { name: "queue-messages", path: `${queuePath}?tab=messages`, ...detail },
    { name: "queue-message", path: `${queuePath}/messages/${seq}`, ...detail },
    { name: "topics", path: "topics", ...list },
    { name: "topic", path: `topics/${name}`, ...detail },
    { name: "topic-messages", path: `topics/${name}?tab=messages`, ...detail },
    { name: "topic-message", path: `topics/${name}/messages/0`, ...detail },
    { name: "retained", path: "topics?tab=retained", ...list },
    { name: "groups", path: "topics?tab=groups", ...list },
    { name: "group", path: `topics/${name}/groups/readers`, ...detail },
    { name: "exchanges", path: "exchanges", ...detail },
    { name: "exchange", path: `exchanges/${name}`, ...detail },
    { name: "routes", path: "routes", ...list },
    { name: "route", path: `routes/${name}`, ...detail },
    { name: "job-queues", path: "jobs", canBeEmpty: true },
    { name: "job-queue", path: "jobs/markup", ...detail },
    { name: "job", path: "jobs/markup/job-1", ...detail },
    { name: "schedules", path: "jobs?tab=schedules", ...list },
    { name: "schedule", path: `schedules/${name}`, ...detail },
    { name: "connections", path: "connections", ...list },
    { name: "connection", path: `connections/${connection}`, ...detail },
    { name: "consumers", path: "connections?tab=consumers", ...list },
    { name: "sessions", path: "sessions", ...list },
    { name: "webhooks", path: "webhooks", ...list },
    { name: "webhook", path: `webhooks/${webhook.id}`, ...detail },
    { name: "agents", path: "agents", canBeEmpty: true },
    { name: "agent", path: "agents/teller" },
    { name: "agent-tasks", path: "agents?tab=tasks", canBeEmpty: true },
    { name: "cluster", path: "cluster", canBeEmpty: true },
    { name: "policies", path: "policies", ...list },
    { name: "policy", path: `policies/${name}`, ...detail },
    { name: "operator-policies", path: "policies?tab=operator-policies", ...list },
    { name: "schemas", path: "schemas", ...list },
    { name: "schema", path: `schemas/${name}`, ...detail },
    { name: "users", path: "users", ...restricted },
    { name: "user", path: `users/${name}`, ...restricted },
    { name: "tokens", path: "users?tab=tokens", ...restricted },
    { name: "vhosts", path: "users?tab=vhosts", ...restricted },
  ];
}
