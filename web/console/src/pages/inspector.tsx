// Shows a stored message, its internal frame and how each adaptor would deliver it, and moves or deletes it.
import type { JSX } from "preact";
import { admin, path } from "../api/client";
import { useResource } from "../api/resource";
import type { Delivery, Excerpt, Inspection, Message } from "../api/types";
import { type Action, Actions } from "../components/action";
import { deletion, removingEvents } from "../components/common-actions";
import { Card, Code, type Crumb, DetailPage, type Fact, Facts, members } from "../components/layout";
import { ExchangeLink, Link } from "../components/links";
import { bytes, count, json, plural, time } from "../lib/format";
import { isJson, parse, stringify } from "../lib/json";
import { href, navigate } from "../lib/router";
import { MessageBadges, originOf } from "./messages";

const HEX_COLUMNS = 8;

function hexDump(data: number[]): string {
  const lines = [];
  for (let offset = 0; offset < data.length; offset += HEX_COLUMNS) {
    const row = data.slice(offset, offset + HEX_COLUMNS);
    const hex = row.map((byte) => byte.toString(16).padStart(2, "0")).join(" ");
    const text = row.map((byte) => (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : ".")).join("");
    lines.push(`${offset.toString(16).padStart(4, "0")}  ${hex.padEnd(3 * HEX_COLUMNS)} ${text}`);
  }
  return lines.join("\n");
}

/** Indents JSON, unless parsing would change it, as it does with repeated keys. */
function indented(text: string): string {
  return isJson(text) && stringify(parse(text)) === text ? json(parse(text)) : text;
}

function PayloadView(props: {
  title: string;
  payload: Excerpt | null;
  collapsed?: boolean;
}): JSX.Element | null {
  const { title, payload, collapsed } = props;
  if (!payload || payload.bytes === 0) return null;
  const binary = Array.from(atob(payload.base64 ?? ""), (character) => character.charCodeAt(0));
  return (
    <details class={`payload ${payload.text === null ? "hex" : ""}`} open={!collapsed}>
      <summary>
        {title}, {bytes(payload.bytes)}
        {payload.truncated && ", shortened"}
      </summary>
      <Code>{payload.text === null ? hexDump(binary) : indented(payload.text)}</Code>
    </details>
  );
}

/** Private attributes hold binary data, whose control characters have no glyphs. */
const named = (fields: { name: string; value: string }[]): Fact[] =>
  fields.map(({ name, value }) => [name, <code>{value.replace(/[\p{Cc}\ufffd]/gu, "·")}</code>]);

function DeliveryCard({ delivery }: { delivery: Delivery }): JSX.Element {
  const { adaptor, error, fields, head, body } = delivery;
  return (
    <Card title={adaptor}>
      {error && (
        <div class="card-body">
          <p class="notice warn">{error}</p>
        </div>
      )}
      {fields.length > 0 && <Facts items={named(fields)} />}
      <PayloadView title="Head" payload={head} collapsed={fields.length > 0} />
      <PayloadView title="Body" payload={body} />
    </Card>
  );
}

function envelope(message: Message): Fact[] {
  return [
    ["Published", time(message.time_ms)],
    ["Exchange", <ExchangeLink name={message.exchange} />],
    ["Routing keys", message.keys.join(", ")],
    ["Priority", message.priority],
    ["Delivery attempts", count(message.attempts)],
    ["Due", message.deliver_at_ms !== null && time(message.deliver_at_ms)],
    ["Expires", message.expires_at_ms !== null && time(message.expires_at_ms)],
    ...message.deaths.map((death): Fact => [
      "Dead-lettered",
      <>
        {death.reason} in <Link to={["queues", death.queue]} />, {plural(death.count, "time")}
      </>,
    ]),
  ];
}

/** `list` is the page to show afterwards. */
function queueActions(queue: string, message: Message, list: string): (Action | false)[] {
  const target = () => path`queues/${queue}/messages/${message.seq}`;
  const move = async (to: string) => {
    await admin("POST", `${target()}/move`, { body: { target: to } });
    navigate(list);
    return `Moved the message to “${to}”.`;
  };
  const origin = originOf(message, queue);
  return [
    origin !== undefined && {
      label: "Send back",
      title: `Return it to “${origin}”?`,
      run: () => move(origin),
    },
    {
      label: "Move",
      title: "Move this message",
      fields: [{ name: "target", label: "Target queue", required: true }],
      run: (values) => move(values.text("target")),
    },
    deletion({
      noun: "message",
      name: `#${message.seq}`,
      path: target,
      consequence: "It cannot be undone.",
      then: list,
    }),
  ];
}

function topicActions(topic: string, offset: string, list: string): Action[] {
  const target = path`topics/${topic}/messages/${offset}`;
  return [removingEvents({ label: "Delete", title: `Delete event #${offset}?`, path: target, then: list })];
}

function Internals({ frame, deliveries }: Inspection): JSX.Element {
  return (
    <details class="internals">
      <summary>The internal frame, and the message as each protocol would deliver it</summary>
      <div class="deliveries">
        <Card
          title="Internal frame"
          actions={
            <span class="muted">
              {frame.kind}, {bytes(frame.bytes)}
            </span>
          }
        >
          {frame.attributes.length > 0 && <Facts items={named(frame.attributes)} />}
          <details class="payload hex">
            <summary>First bytes of the frame</summary>
            <Code>{hexDump((frame.hex.match(/\w\w/g) ?? []).map((pair) => parseInt(pair, 16)))}</Code>
          </details>
        </Card>
        {deliveries.map((delivery) => (
          <DeliveryCard key={delivery.adaptor} delivery={delivery} />
        ))}
      </div>
    </details>
  );
}

const SECTIONS = { queues: "Queues", topics: "Topics" };

export function InspectorPage(props: {
  section: keyof typeof SECTIONS;
  name: string;
  id: string;
}): JSX.Element {
  const { section, name, id } = props;
  // A stored message never changes, and it should stay on the page after a consumer has taken it.
  const resource = useResource<Inspection>(path`${section}/${name}/messages/${id}`, {}, null);
  const list = href([section, name], { tab: "messages" });
  const parents: Crumb[] = [
    [SECTIONS[section], href([section])],
    [name, list],
  ];
  return (
    <DetailPage
      title={`Message #${id}`}
      parents={parents}
      resource={resource}
      badges={({ message }) => <MessageBadges message={message} />}
      actions={({ message }) => (
        <Actions
          actions={section === "queues" ? queueActions(name, message, list) : topicActions(name, id, list)}
        />
      )}
    >
      {(inspection) => (
        <>
          <Card title="Payload">
            {inspection.frame.data?.bytes ? (
              <PayloadView title="Data" payload={inspection.frame.data} />
            ) : (
              <p class="card-body muted">None</p>
            )}
          </Card>
          <div class="columns">
            <Card title="Headers">
              <Facts items={members({ ...inspection.message.attributes, ...inspection.message.headers })} />
            </Card>
            <Card title="History">
              <Facts items={envelope(inspection.message)} />
            </Card>
          </div>
          <Internals {...inspection} />
        </>
      )}
    </DetailPage>
  );
}
