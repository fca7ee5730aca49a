// Lists of consumers, and closing the connection of one.
import type { JSX } from "preact";
import { admin, path } from "../api/client";
import type { Consumer } from "../api/types";
import { type Action, actionColumn } from "../components/action";
import { Badge, Card } from "../components/layout";
import { Link } from "../components/links";
import { type Column, type ListProps, numeric, SubList } from "../components/table";
import { address, elapsed, NONE } from "../lib/format";
import { navigate, type Params } from "../lib/router";

/** Closes a connection. `then` is the page to show afterwards. */
export function closing(id: number, name: string, then?: string): Action {
  return {
    label: "Close",
    tone: "danger",
    title: `Close connection “${name}”?`,
    description: "Its unacknowledged messages return to their queues. The client may reconnect.",
    submit: "Close connection",
    fields: [
      { name: "reason", label: "Reason", hint: "The client receives it if its protocol can carry it." },
    ],
    async run(values) {
      await admin("DELETE", path`connections/${id}`, { params: { reason: values.optional("reason") } });
      if (then) navigate(then);
      return `Closed connection “${name}”.`;
    },
  };
}

const nameOf = (consumer: Consumer): string =>
  consumer.connection_name ?? address(consumer.peer) ?? consumer.label;

function source({ queue, topic, group }: Consumer): JSX.Element | null {
  if (topic && group) return <Link to={["topics", topic, "groups", group]} label={`${topic} / ${group}`} />;
  return queue === null ? null : <Link to={["queues", queue]} />;
}

const COLUMNS: Column<Consumer>[] = [
  {
    title: "Connection",
    kind: "name",
    cell: (consumer) => (
      <>
        <Link to={["connections", consumer.connection]} label={nameOf(consumer)} />
        {!consumer.active && (
          <>
            {" "}
            <Badge>standby</Badge>
          </>
        )}
      </>
    ),
  },
  { title: "Source", kind: "text", sort: "queue", secondary: true, cell: source },
  { title: "Protocol", sort: "protocol", secondary: true, cell: ({ protocol }) => protocol ?? NONE },
  numeric("Prefetch", "prefetch", { secondary: true }),
  numeric("Unacked", "unacked", { secondary: true }),
  numeric("Held for", "oldest_unacked_ms", { format: elapsed }),
  // The server's own connections, such as those of routes, have no peer and would only reconnect.
  actionColumn((consumer) => [consumer.protocol !== null && closing(consumer.connection, nameOf(consumer))]),
];

/** The consumer that has held a message longest comes first. */
export const CONSUMER_LIST: ListProps<Consumer> = {
  label: "Consumers",
  path: "consumers",
  etags: true,
  defaultSort: "-oldest_unacked_ms",
  columns: COLUMNS,
  emptyHint: "A worker that polls is not a consumer. The flow shows it while it waits.",
  rowKey: ({ connection, id, queue, group }) => JSON.stringify([connection, id, queue, group]),
};

export function Consumers({ params }: { params: Params }): JSX.Element {
  return (
    <Card title="Consumers">
      <SubList {...CONSUMER_LIST} params={params} />
    </Card>
  );
}
