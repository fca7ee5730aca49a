// The lists of connections and of a topic's subscribers, and the page of one connection.
import type { JSX } from "preact";
import { path } from "../api/client";
import { useResource } from "../api/resource";
import type { Connection } from "../api/types";
import { actionColumn, Actions } from "../components/action";
import { Badge, Card, DetailPage, Facts, members, Page, Stats, Tabs, useTab } from "../components/layout";
import { Link } from "../components/links";
import { type Column, Filter, List, numeric, SubList } from "../components/table";
import { address, bytes, count, NONE, plural, time, truncate } from "../lib/format";
import { href, useLocation } from "../lib/router";
import { closing, CONSUMER_LIST, Consumers } from "./consumers";

const nameOf = (connection: Connection): string =>
  connection.name ?? address(connection.peer) ?? connection.label;

function Protocol({ connection }: { connection: Connection }): JSX.Element {
  return (
    <span class="badges">
      <Badge tone={connection.protocol ? "info" : "neutral"}>{connection.protocol ?? "internal"}</Badge>
      {connection.tls && <Badge tone="good">TLS</Badge>}
    </span>
  );
}

const TRANSPORTS: Record<string, string> = {
  tcp: "TCP",
  udp: "UDP",
  websocket: "WebSocket",
  sse: "SSE",
  "long-poll": "Long poll",
};

const transportOf = ({ transport }: Connection): string | null =>
  transport && (TRANSPORTS[transport] ?? transport);

const CLIENT_COLUMNS: Column<Connection>[] = [
  {
    title: "Name",
    kind: "name",
    sort: "name",
    cell: (connection) => (
      <>
        <Link to={["connections", connection.id]} label={nameOf(connection)} />
        <small class="narrow muted">{[connection.user, connection.protocol ?? "internal"].join(" · ")}</small>
      </>
    ),
  },
  { title: "User", kind: "text", sort: "user", secondary: true, cell: ({ user }) => user },
  {
    title: "Protocol",
    sort: "protocol",
    secondary: true,
    cell: (connection) => <Protocol connection={connection} />,
  },
  { title: "Transport", sort: "transport", cell: (connection) => transportOf(connection) ?? NONE },
];

const SINCE = numeric<Connection>("Since", "connected_ms", { format: time, secondary: true });
const CLOSE = actionColumn<Connection>((connection) => [
  connection.protocol !== null && closing(connection.id, nameOf(connection)),
]);

function reads({ consumers, subscriptions, unacked }: Connection): JSX.Element[] | string {
  const lines = [
    consumers > 0 && plural(consumers, "consumer"),
    subscriptions.length > 0 && plural(subscriptions.length, "subscription"),
    unacked > 0 && `${count(unacked)} unacked`,
  ].filter((line) => line !== false);
  return lines.length === 0 ? NONE : lines.map((line) => <div key={line}>{line}</div>);
}

const COLUMNS: Column<Connection>[] = [
  ...CLIENT_COLUMNS,
  { title: "Reads", sort: "consumers", secondary: true, cell: reads },
  numeric("Received", "bytes_in", { format: bytes, secondary: true }),
  numeric("Sent", "bytes_out", { format: bytes, secondary: true }),
  SINCE,
  CLOSE,
];

const SUBSCRIBER_COLUMNS: Column<Connection>[] = [
  ...CLIENT_COLUMNS,
  {
    title: "Subscriptions",
    kind: "text",
    secondary: true,
    cell: ({ subscriptions }) => truncate(subscriptions.join(", "), 100),
  },
  SINCE,
  CLOSE,
];

export function Subscribers({ topic }: { topic: string }): JSX.Element {
  return (
    <Card title="Subscribers">
      <SubList
        label="Subscribers"
        path="connections"
        etags
        params={{ topic }}
        defaultSort="-connected_ms"
        columns={SUBSCRIBER_COLUMNS}
        rowKey={({ id }) => id}
        emptyHint="MQTT clients are listed under Sessions."
      />
    </Card>
  );
}

const TABS = { connections: "Connections", consumers: "Consumers" };

export function ConnectionsPage(): JSX.Element {
  const { query } = useLocation();
  return (
    <Page title="Connections">
      <Tabs tabs={TABS} />
      {useTab(TABS) === "consumers" ? (
        <List key="consumers" {...CONSUMER_LIST} />
      ) : (
        <List
          label="Connections"
          path="connections"
          etags
          params={{ clients_only: !query.has("internal") }}
          filters={<Filter name="internal" label="Include internal connections" />}
          defaultSort="-connected_ms"
          columns={COLUMNS}
          rowKey={({ id }) => id}
          emptyHint="A client appears here once it has logged in."
        />
      )}
    </Page>
  );
}

export function ConnectionPage({ id }: { id: string }): JSX.Element {
  const resource = useResource<Connection>(path`connections/${id}`);
  const list = href(["connections"]);
  return (
    <DetailPage
      title={resource.data ? nameOf(resource.data) : `Connection ${id}`}
      parents={[["Connections", list]]}
      resource={resource}
      badges={(connection) => <Protocol connection={connection} />}
      actions={(connection) => (
        <Actions
          actions={[connection.protocol !== null && closing(connection.id, nameOf(connection), list)]}
        />
      )}
    >
      {(connection) => (
        <>
          <Stats
            items={[
              ["Consumers", count(connection.consumers)],
              ["Subscriptions", count(connection.subscriptions.length)],
              ["Unacked", count(connection.unacked)],
              ["Received", bytes(connection.bytes_in)],
              ["Sent", bytes(connection.bytes_out)],
            ]}
          />
          <Consumers params={{ connection: id }} />
          <div class="columns">
            <Card title="Details">
              <Facts
                items={[
                  ["User", connection.user],
                  ["Peer", address(connection.peer)],
                  ["Listener", connection.listener],
                  ["Transport", transportOf(connection)],
                  ["Node", connection.node],
                  ["Connected", connection.connected_ms !== null && time(connection.connected_ms)],
                  ["Id in the log", connection.log_id],
                  ["Subscriptions", connection.subscriptions.join(", ")],
                  ...members(connection.details),
                ]}
              />
            </Card>
            <Card title="Client properties">
              <Facts items={members(connection.properties)} />
            </Card>
          </div>
        </>
      )}
    </DetailPage>
  );
}
