// Client code for the playground's topic and payload. It reads credentials from the environment.
import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { admin, urlOf } from "../api/client";
import { usePolling } from "../api/resource";
import { authorization, useIdentity, vhost } from "../api/session";
import type { Listener } from "../api/types";
import { Card, Code } from "../components/layout";
import { CopyButton } from "../components/toast";
import { isJson } from "../lib/json";
import { queryString } from "../lib/router";
import type { Draft } from "./publisher";

const shell = (text: string): string => `'${text.replaceAll("'", "'\\''")}'`;

/** A JSON string is also a valid literal in JavaScript and Python. */
const literal = (text: string): string => JSON.stringify(text);

function snippets({ topic, type, data }: Draft, amqpPort: string | undefined, defaultVhost: string): Record<string, string> {
  const hasLogin = authorization() !== null;
  const scope = vhost() === defaultVhost ? {} : { vhost: vhost() };
  const publishUrl = urlOf(`v1/topics/${encodeURIComponent(topic)}/events${queryString({ type, ...scope })}`);
  const streamUrl = urlOf(`v1/sse${queryString({ topic, ...scope })}`);
  const socketUrl = urlOf(`v1/ws${queryString(scope)}`).replace(/^http/, "ws");
  const contentType = isJson(data) ? "application/json" : "text/plain";
  const curl = hasLogin ? 'curl -H "Authorization: Bearer $FRAMEGATE_TOKEN"' : "curl";
  const lines = (...all: (string | false)[]) => all.filter((line) => line !== false).join("\n");
  const options = [hasLogin && "token", scope.vhost && `vhost: ${literal(scope.vhost)}`].filter(Boolean);
  const token = hasLogin && 'const token = "YOUR_TOKEN";';
  const port = amqpPort ?? 'int(os.environ["AMQP_PORT"])';
  return {
    curl: lines(
      "# Subscribe",
      `${curl} -N ${shell(streamUrl)}`,
      "",
      "# Publish",
      `${curl} -w '\\n' ${shell(publishUrl)} \\`,
      `  -H 'Content-Type: ${contentType}' --data-raw ${shell(data)}`,
    ),
    "JavaScript client": lines(
      `import { Client } from ${literal(urlOf("v1/client.js"))};`,
      "",
      token,
      `const client = new Client(${options.length > 0 ? `{ ${options.join(", ")} }` : ""});`,
      `await client.publish(${literal(topic)}, ${isJson(data) ? data : literal(data)}, { type: ${literal(type)} });`,
      `client.subscribe(${literal(topic)}, (event) => console.log(event.data), { from: { last: 1 } });`,
    ),
    EventSource: lines(
      token,
      `const source = new EventSource(${literal(streamUrl)}` +
        `${hasLogin ? ' + "&access_token=" + encodeURIComponent(token)' : ""});`,
      "source.onmessage = (message) => console.log(JSON.parse(message.data));",
    ),
    WebSocket: lines(
      token,
      `const socket = new WebSocket(${literal(socketUrl)});`,
      "socket.onopen = () => {",
      hasLogin && '  socket.send(JSON.stringify({ op: "hello", token }));',
      `  socket.send(JSON.stringify({ op: "subscribe", sub: "s", topic: ${literal(topic)} }));`,
      "};",
      "socket.onmessage = (message) => console.log(JSON.parse(message.data));",
    ),
    "Python (AMQP)": lines(
      hasLogin || !amqpPort ? "import os, pika" : "import pika",
      "",
      `parameters = pika.ConnectionParameters(${literal(location.hostname.replace(/^\[|\]$/g, ""))}, ` +
        `${port}, ${literal(vhost())})`,
      hasLogin && 'login = os.environ["AMQP_USER"], os.environ["AMQP_PASSWORD"]',
      hasLogin && "parameters.credentials = pika.PlainCredentials(*login)",
      "with pika.BlockingConnection(parameters) as connection:",
      `    properties = pika.BasicProperties(content_type="${contentType}", type=${literal(type)})`,
      `    connection.channel().basic_publish("amq.topic", ${literal(topic)}, ${literal(data)}, properties)`,
    ),
  };
}

export function Snippets({ draft }: { draft: Draft }): JSX.Element {
  const identity = useIdentity();
  const { data: listeners } = usePolling<Listener[]>("listeners", {}, null, async (signal) =>
    identity.may_monitor
      ? (await admin<{ listeners: Listener[] }>("GET", "listeners", { signal })).listeners
      : [],
  );
  // Only a monitoring user may list the listeners.
  const amqpPort = listeners?.find(({ name }) => name === "amqp")?.addr.split(":").at(-1);
  const all = snippets(draft, amqpPort, identity.default_vhost);
  const [selected, setSelected] = useState("curl");
  const code = all[selected] ?? "";
  return (
    <Card title="Client snippets" actions={<CopyButton text={code} />}>
      <div class="card-body stack">
        <div class="segmented" role="group" aria-label="Client">
          {Object.keys(all).map((name) => (
            <button
              key={name}
              type="button"
              aria-pressed={name === selected}
              onClick={() => setSelected(name)}
            >
              {name}
            </button>
          ))}
        </div>
        <Code>{code}</Code>
      </div>
    </Card>
  );
}
