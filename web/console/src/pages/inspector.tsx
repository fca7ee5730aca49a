// Shows a stored message's internal frame, and how each adaptor would deliver it.
import type { JSX } from "preact";
import { path } from "../api/client";
import { useResource } from "../api/resource";
import type { Delivery, Excerpt, Inspection, Message } from "../api/types";
import { Card, Code, type Crumb, DetailPage, type Fact, Facts } from "../components/layout";
import { ExchangeLink, Link } from "../components/links";
import { bytes, count, json, plural, time } from "../lib/format";
import { isJson, parse, stringify } from "../lib/json";
import { href } from "../lib/router";
import { MessageBadges } from "./messages";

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

const SECTIONS = { queues: "Queues", topics: "Topics" };

export function InspectorPage(props: {
  section: keyof typeof SECTIONS;
  name: string;
  id: string;
}): JSX.Element {
  const { section, name, id } = props;
  // A stored message never changes, and it should stay on the page after a consumer has taken it.
  const resource = useResource<Inspection>(path`${section}/${name}/messages/${id}`, {}, null);
  const parents: Crumb[] = [
    [SECTIONS[section], href([section])],
    [name, href([section, name], { tab: "messages" })],
  ];
  return (
    <DetailPage
      title={`Message #${id}`}
      parents={parents}
      resource={resource}
      badges={({ message }) => <MessageBadges message={message} />}
    >
      {({ message, frame, deliveries }) => (
        <>
          <div class="columns">
            <Card
              title="Internal frame"
              actions={
                <span class="muted">
                  {frame.kind}, {bytes(frame.bytes)}
                </span>
              }
            >
              {frame.attributes.length > 0 && <Facts items={named(frame.attributes)} />}
              <PayloadView title="Data" payload={frame.data} />
              <details class="payload hex">
                <summary>First bytes of the frame</summary>
                <Code>{hexDump((frame.hex.match(/\w\w/g) ?? []).map((pair) => parseInt(pair, 16)))}</Code>
              </details>
            </Card>
            <Card title="Routing">
              <Facts items={envelope(message)} />
            </Card>
          </div>
          <h2 class="section-head">As each protocol would deliver it</h2>
          <div class="deliveries">
            {deliveries.map((delivery) => (
              <DeliveryCard key={delivery.adaptor} delivery={delivery} />
            ))}
          </div>
        </>
      )}
    </DetailPage>
  );
}
