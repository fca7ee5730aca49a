// The list of connections, and the page of one connection.
import type { JSX } from "preact";
import { path } from "../api/client";
import { useResource } from "../api/resource";
import type { Connection } from "../api/types";
import { actionColumn, Actions } from "../components/action";
import { Badge, Card, DetailPage, Facts, members, Page, Stats, Tabs, useTab } from "../components/layout";
import { Link } from "../components/links";
import { type Column, List, numeric } from "../components/table";
import { bytes, count, time } from "../lib/format";
import { href } from "../lib/router";
import { closing, CONSUMER_LIST, Consumers } from "./consumers";

const nameOf = (connection: Connection): string => connection.name ?? connection.peer ?? connection.label;

function Protocol({ connection }: { connection: Connection }): JSX.Element {
  return (
    <span class="badges">
      <Badge tone={connection.protocol ? "info" : "neutral"}>{connection.protocol ?? "internal"}</Badge>
      {connection.tls && <Badge tone="good">TLS</Badge>}
    </span>
  );
}

const COLUMNS: Column<Connection>[] = [
  {
    title: "Name",
    kind: "name",
    sort: "name",
    cell: (connection) => <Link to={["connections", connection.id]} label={nameOf(connection)} />,
  },
  { title: "Protocol", sort: "protocol", cell: (connection) => <Protocol connection={connection} /> },
  { title: "User", kind: "text", sort: "user", secondary: true, cell: ({ user }) => user },
  numeric("Consumers", "consumers", { secondary: true }),
  numeric("Unacked", "unacked", { secondary: true }),
  numeric("Received", "bytes_in", { format: bytes, secondary: true }),
  numeric("Sent", "bytes_out", { format: bytes, secondary: true }),
  numeric("Since", "connected_ms", { format: time, secondary: true }),
  actionColumn((connection) => [connection.protocol !== null && closing(connection.id, nameOf(connection))]),
];

const TABS = { connections: "Connections", consumers: "Consumers" };

export function ConnectionsPage(): JSX.Element {
  return (
    <Page title="Connections">
      <Tabs tabs={TABS} />
      {useTab(TABS) === "consumers" ? (
        <List key="consumers" {...CONSUMER_LIST} />
      ) : (
        <List
          label="Connections"
          path="connections"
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
                  ["Peer", connection.peer],
                  ["Listener", connection.listener],
                  ["Transport", connection.transport],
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
