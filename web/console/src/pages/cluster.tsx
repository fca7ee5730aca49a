// The state of the server: alarms, nodes, redundancy, listeners and topic engines.
import type { JSX } from "preact";
import { useResource } from "../api/resource";
import type { Alarm, Engine, Listener, Node, Redundancy } from "../api/types";
import { HELP, HelpLink } from "../components/help";
import { Icon } from "../components/icon";
import { Badge, Card, Page } from "../components/layout";
import { Empty, Loaded } from "../components/states";
import { type Column, numeric, SubList, Table } from "../components/table";
import { bytes, count, elapsed, errorText, plural, rate } from "../lib/format";

export function Alarms(): JSX.Element {
  const { data, error } = useResource<{ alarms: Alarm[] }>("alarms", { max: 20 });
  return (
    <>
      {error && !data && (
        <p class="notice warn" role="alert">
          The alarms are unknown. {errorText(error)}
        </p>
      )}
      {data?.alarms.map(({ node, shard, kind, description }) => (
        <p key={`${node} ${shard} ${kind}`} class="notice bad" role="alert">
          <Icon name="alert" />
          <span>
            <strong>Alarm {kind}</strong> on {node}, shard {shard}: {description}
          </span>
          <HelpLink help={HELP.alarms} />
        </p>
      ))}
    </>
  );
}

function nodeState({ alarms, redundancy, role, shards }: Node): JSX.Element {
  if (alarms.length > 0) return <Badge tone="bad">{plural(alarms.length, "alarm")}</Badge>;
  if (redundancy.some(({ degraded }) => degraded)) return <Badge tone="warn">degraded</Badge>;
  return shards.length > 0 ? <Badge tone="good">healthy</Badge> : <Badge>{role}</Badge>;
}

const shardsOf = ({ shards }: Node): string =>
  shards.length === 0 ? "0" : `${shards.length} (${shards.map((shard) => `#${shard}`).join(", ")})`;

const NODE_COLUMNS: Column<Node>[] = [
  { title: "Node", kind: "name", sort: "name", cell: (node) => node.name },
  { title: "State", cell: nodeState },
  { title: "Shards", secondary: true, cell: shardsOf },
  { title: "Version", secondary: true, cell: (node) => node.version },
  numeric("Uptime", "uptime_ms", { format: elapsed, secondary: true }),
  numeric("Memory", "memory_bytes", { format: bytes, secondary: true }),
  numeric("Open files", "descriptors_open", { secondary: true }),
  numeric("Disk used", "disk_used_bytes", { format: bytes, secondary: true }),
  numeric("Disk free", "disk_free_bytes", { format: bytes }),
];

export function Nodes(): JSX.Element {
  return (
    <Card title="Nodes">
      <SubList label="Nodes" path="nodes" columns={NODE_COLUMNS} rowKey={(node) => node.name} />
    </Card>
  );
}

const REDUNDANCY_COLUMNS: Column<Redundancy>[] = [
  { title: "Shard", cell: (row) => `#${row.shard}` },
  {
    title: "State",
    cell: (row) => (row.degraded ? <Badge tone="warn">degraded</Badge> : <Badge tone="good">healthy</Badge>),
  },
  { title: "Standbys", kind: "number", cell: (row) => count(row.standbys) },
  {
    title: "Unreachable standbys",
    kind: "text",
    secondary: true,
    cell: (row) => row.unreachable.map(({ node, address }) => `${node} at ${address}`).join(", ") || "none",
  },
  { title: "NATS replicas", kind: "number", cell: (row) => `${row.replicas_current} of ${row.replicas}` },
  {
    title: "NATS servers",
    kind: "number",
    secondary: true,
    cell: (row) => `${row.servers_connected} of ${row.servers}`,
  },
];

function ShardRedundancy(): JSX.Element | null {
  const { data } = useResource<{ nodes: Node[] }>("nodes", { max: 200 });
  const rows = data?.nodes.flatMap((node) => node.redundancy).sort((a, b) => a.shard - b.shard);
  if (!rows?.length) return null;
  return (
    <Card title="Redundancy">
      <Table label="Redundancy" columns={REDUNDANCY_COLUMNS} rows={rows} rowKey={({ shard }) => `${shard}`} />
    </Card>
  );
}

function total(engine: Engine, field: "lag" | "read_per_second" | "sent_per_second"): number {
  return engine.partitions.reduce((sum, partition) => sum + (partition[field] ?? 0), 0);
}

function engineState({ available, error, partitions }: Engine): JSX.Element {
  const paused = partitions.find((partition) => partition.paused)?.paused;
  if (!available)
    return (
      <>
        <Badge tone="bad">unavailable</Badge> {error}
      </>
    );
  return paused ? (
    <>
      <Badge tone="warn">paused</Badge> {paused}
    </>
  ) : (
    <Badge tone="good">available</Badge>
  );
}

const ENGINE_COLUMNS: Column<Engine>[] = [
  { title: "Engine", kind: "name", cell: (engine) => engine.name },
  { title: "Kind", secondary: true, cell: (engine) => engine.kind },
  { title: "State", kind: "text", cell: engineState },
  { title: "Partitions", kind: "number", secondary: true, cell: (engine) => count(engine.partitions.length) },
  {
    title: "Sent",
    kind: "number",
    secondary: true,
    cell: (engine) => rate(total(engine, "sent_per_second")),
  },
  {
    title: "Read",
    kind: "number",
    secondary: true,
    cell: (engine) => rate(total(engine, "read_per_second")),
  },
  numeric("Outbound", "outbound_messages", { secondary: true }),
  { title: "Lag", kind: "number", cell: (engine) => count(total(engine, "lag")) },
];

export function Engines({ hideIfEmpty }: { hideIfEmpty?: boolean }): JSX.Element | null {
  const resource = useResource<{ engines: Engine[] }>("engines");
  if (hideIfEmpty && !resource.data?.engines.length) return null;
  return (
    <Card title="Topic engines">
      <Loaded resource={resource}>
        {({ engines }) =>
          engines.length === 0 ? (
            <Empty title="No topic engines" help={HELP.engines}>
              No topic of this vhost is stored in an external engine.
            </Empty>
          ) : (
            <Table
              label="Topic engines"
              columns={ENGINE_COLUMNS}
              rows={engines}
              rowKey={({ name }) => name}
            />
          )
        }
      </Loaded>
    </Card>
  );
}

const LISTENER_COLUMNS: Column<Listener>[] = [
  { title: "Listener", cell: (listener) => listener.name },
  { title: "Address", cell: (listener) => <code>{listener.addr}</code> },
  { title: "Transport", cell: (listener) => (listener.udp ? "UDP" : "TCP") },
];

export function ClusterPage(): JSX.Element {
  const resource = useResource<{ listeners: Listener[] }>("listeners");
  return (
    <Page title="Cluster" description="The nodes of this server, its listeners and its topic engines.">
      <Alarms />
      <Nodes />
      <ShardRedundancy />
      <Card title="Listeners">
        <Loaded resource={resource}>
          {({ listeners }) => (
            <Table
              label="Listeners"
              columns={LISTENER_COLUMNS}
              rows={listeners}
              rowKey={({ name, addr }) => `${name} ${addr}`}
            />
          )}
        </Loaded>
      </Card>
      <Engines />
    </Page>
  );
}
