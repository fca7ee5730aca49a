// The start page: alarms, rates, backlog, traffic by protocol, the deepest queues, nodes and engines.
import type { JSX } from "preact";
import { useMemo } from "preact/hooks";
import { useHistory } from "../api/history";
import { useResource } from "../api/resource";
import type { History, Queue } from "../api/types";
import { HistoryCharts } from "../components/history";
import { Card, Page, Stats } from "../components/layout";
import { Link } from "../components/links";
import { Empty, Loaded } from "../components/states";
import { type Column, numeric, Table } from "../components/table";
import { count, rate } from "../lib/format";
import { href } from "../lib/router";
import { Alarms, Engines, Nodes } from "./cluster";

const DEEPEST_QUEUES = 6;

function Bar({ value, max, series, text }: { value: number; max: number; series: number; text: string }) {
  return (
    <span class="bar">
      <span>
        <i class={`series-${series}`} style={{ width: `${(100 * value) / (max || 1)}%` }} />
      </span>
      <span class={value ? undefined : "muted"}>{text}</span>
    </span>
  );
}

function Protocols({ history }: { history: History }): JSX.Element {
  const rows = (history.protocols ?? [])
    .map(({ name, published, delivered }) => ({
      name,
      in: published.at(-1) ?? 0,
      out: delivered.at(-1) ?? 0,
    }))
    .sort((a, b) => a.name.localeCompare(b.name));
  if (rows.length === 0) return <Empty title="No traffic">Nothing was published in the last hour.</Empty>;
  const max = Math.max(...rows.flatMap((row) => [row.in, row.out]));
  const bar = (value: number, series: number) => <Bar {...{ value, max, series }} text={rate(value)} />;
  const columns: Column<(typeof rows)[number]>[] = [
    { title: "Protocol", cell: (row) => row.name },
    { title: "Published", kind: "number", cell: (row) => bar(row.in, 0) },
    { title: "Delivered", kind: "number", cell: (row) => bar(row.out, 1) },
  ];
  return <Table label="Traffic by protocol" columns={columns} rows={rows} rowKey={(row) => row.name} />;
}

function DeepestQueues({ queues }: { queues: Queue[] }): JSX.Element {
  const rows = queues.filter((queue) => queue.messages > 0);
  if (rows.length === 0) return <Empty title="No backlog">Every queue is empty.</Empty>;
  const max = rows[0]?.messages ?? 0;
  const columns: Column<Queue>[] = [
    { title: "Queue", kind: "name", cell: (queue) => <Link to={["queues", queue.name]} /> },
    {
      title: "Messages",
      kind: "number",
      cell: ({ messages }) => <Bar value={messages} max={max} series={0} text={count(messages)} />,
    },
    numeric("Consumers", "consumers", { secondary: true }),
  ];
  return <Table label="Deepest queues" columns={columns} rows={rows} rowKey={(queue) => queue.name} />;
}

/** The vhost's own rates count a message for every object that stores it, so they exceed those of its clients. */
function withClientRates(history: History): History {
  const total = (direction: "published" | "delivered") =>
    history.time_ms.map((_, index) =>
      (history.protocols ?? []).reduce((sum, protocol) => sum + (protocol[direction][index] ?? 0), 0),
    );
  return { ...history, published: total("published"), delivered: total("delivered") };
}

export function OverviewPage(): JSX.Element {
  const stored = useHistory("history");
  const data = useMemo(() => stored.data && withClientRates(stored.data), [stored.data]);
  const history = { ...stored, data };
  const queues = useResource<{ queues: Queue[]; total: number }>("queues", {
    sort: "-messages",
    max: DEEPEST_QUEUES,
  });
  // The totals of `/overview` cover the whole shard, so the vhost's come from the lists.
  const connections = useResource<{ total: number }>("connections", { max: 0, clients_only: true });
  const allQueues = <a href={href(["queues"])}>All queues</a>;
  return (
    <Page title="Overview">
      <Alarms />
      <Stats
        items={[
          ["Published", rate(history.data?.published.at(-1))],
          ["Delivered", rate(history.data?.delivered.at(-1))],
          ["Ready", count(history.data?.ready.at(-1))],
          ["Unacked", count(history.data?.unacked.at(-1))],
          ["Queues", count(queues.data?.total)],
          ["Connections", count(connections.data?.total)],
        ]}
      />
      <HistoryCharts history={history} />
      <div class="columns">
        <Card title="Traffic by protocol" actions={<a href={href(["flow"])}>Show the flow</a>}>
          <Loaded resource={history}>{(data) => <Protocols history={data} />}</Loaded>
        </Card>
        <Card title="Deepest queues" actions={allQueues}>
          <Loaded resource={queues}>{(data) => <DeepestQueues queues={data.queues} />}</Loaded>
        </Card>
      </div>
      <Nodes />
      <Engines hideIfEmpty />
    </Page>
  );
}
