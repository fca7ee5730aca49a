// Actions that several kinds of object share.
import { admin } from "../api/client";
import { plural } from "../lib/format";
import { isJson } from "../lib/json";
import { navigate, type Params } from "../lib/router";
import type { Action } from "./action";
import type { Field } from "./form";

/** Asks for confirmation and deletes an object. `then` is the page to show afterwards. */
export function deletion(object: {
  noun: string;
  name: string;
  path: () => string;
  params?: Params;
  consequence: string;
  then?: string;
}): Action {
  const { noun, name, params, then } = object;
  return {
    label: "Delete",
    tone: "danger",
    title: `Delete ${noun} “${name}”?`,
    description: object.consequence,
    async run() {
      await admin("DELETE", object.path(), { params });
      if (then) navigate(then);
      return `Deleted ${noun} “${name}”.`;
    },
  };
}

/** Publishes a message to `path`. A `key` of `true` asks for the routing key. */
export function publishing(name: string, path: string, key?: string | true): Action {
  const keyField: Field[] = key === true ? [{ name: "key", label: "Routing key" }] : [];
  return {
    label: "Publish",
    tone: "primary",
    title: `Publish to “${name}”`,
    fields: [
      ...keyField,
      { name: "data", label: "Payload", type: "textarea", placeholder: '{"hello": "world"}' },
      { name: "content_type", label: "Content type", placeholder: "JSON or text", half: true },
      { name: "headers", label: "Headers (JSON)", placeholder: '{"region": "eu"}', half: true },
      { name: "priority", label: "Priority", type: "number", min: 0, half: true },
      { name: "ttl_ms", label: "Time to live (ms)", type: "number", min: 0, half: true },
      { name: "persistent", label: "Persistent", type: "checkbox", initial: true },
    ],
    async run(values) {
      const data = values.text("data");
      const body = {
        data,
        key: key === true ? values.text("key") : key,
        content_type: values.optional("content_type") ?? (isJson(data) ? "application/json" : undefined),
        headers: values.json("headers"),
        priority: values.number("priority"),
        ttl_ms: values.number("ttl_ms"),
        persistent: values.flag("persistent"),
      };
      const { routed, queues } = await admin<{ routed: boolean; queues: number }>("POST", path, { body });
      if (!routed) throw new Error("No binding matched, so the message was discarded.");
      return key === true && queues > 0 ? `Published to ${plural(queues, "queue")}.` : "Published.";
    },
  };
}

/** Asks for confirmation and deletes the events at `path`. `then` is the page to show afterwards. */
export function removingEvents(action: {
  label: string;
  title: string;
  path: string;
  then?: string;
}): Action {
  const { label, title, path, then } = action;
  return {
    label,
    tone: "danger",
    title,
    description: "Subscribers stay connected, and other events keep their offsets. It cannot be undone.",
    fields: [{ name: "notify", label: "Publish a framegate.history.removed event", type: "checkbox" }],
    async run(values) {
      const params = { notify: values.flag("notify") || null };
      const removed = await admin<{ messages: number }>("DELETE", path, { params });
      if (then) navigate(then);
      return `Deleted ${plural(removed.messages, "event")}.`;
    },
  };
}
