// Shows and searches the messages of a queue or topic without consuming them, and moves those of a queue.
import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { admin, path } from "../api/client";
import { readMessages } from "../api/messages";
import { POLL_MS, usePolling } from "../api/resource";
import type { Message } from "../api/types";
import { type Action, ActionButton } from "../components/action";
import { Badge, Card } from "../components/layout";
import { Link } from "../components/links";
import { Empty, Loaded } from "../components/states";
import { type Column, numeric, Pager, Search, Table } from "../components/table";
import { bytes, count, plural, time } from "../lib/format";

export const MESSAGES_PER_PAGE = 20;

async function move(
  name: string,
  body: { target: string; origin?: string; count?: number },
): Promise<string> {
  const { moved, remaining, stopped_by } = await admin<{
    moved: number;
    remaining: number;
    stopped_by: string | null;
  }>("POST", path`queues/${name}/move`, { body });
  const summary = `Moved ${plural(moved, "message")} to “${body.target}”, ${count(remaining)} left.`;
  if (stopped_by) throw new Error(`${summary} Stopped by: ${stopped_by}`);
  return summary;
}

export function moving(name: string): Action {
  return {
    label: "Move",
    title: `Move messages from “${name}”`,
    description: "Parked and ready messages move to the target in order, whichever queue they came from.",
    fields: [
      { name: "target", label: "Target queue", required: true },
      { name: "count", label: "Number of messages", type: "number", min: 1, placeholder: "All" },
    ],
    run: (values) => move(name, { target: values.text("target"), count: values.number("count") }),
  };
}

const originOf = (message?: Message): string | undefined => message?.deaths[0]?.queue;

/** Several queues can share a dead-letter queue, so this moves only the messages that died in `origin`. */
function replaying(name: string, origin: string): Action {
  return {
    label: "Replay dead letters",
    title: `Return dead letters to “${origin}”?`,
    description: "This moves every ready message that came from that queue, and leaves the others.",
    submit: "Replay",
    run: () => move(name, { target: origin, origin }),
  };
}

export function MessageBadges({ message }: { message: Message }): JSX.Element {
  const [death] = message.deaths;
  return (
    <span class="badges">
      {message.held && <Badge tone="info">unacked</Badge>}
      {message.redelivered && <Badge tone="warn">redelivered</Badge>}
      {death && <Badge tone="bad">{death.reason}</Badge>}
      {!message.persistent && <Badge>transient</Badge>}
    </span>
  );
}

/** `lastPage` is the position after which the newest messages start, where that is known. */
export function Messages(props: {
  section: "queues" | "topics";
  name: string;
  lastPage?: number;
}): JSX.Element {
  const { section, name, lastPage } = props;
  // The API pages forwards only, so going back needs the positions of the earlier pages.
  const [positions, setPositions] = useState<number[]>([]);
  const [search, setSearch] = useState("");
  const target = path`${section}/${name}/messages`;
  const query = { search, after: positions.at(-1), max: MESSAGES_PER_PAGE };
  // A search reads many messages, so it is repeated only after a change.
  const resource = usePolling(target, query, search ? null : POLL_MS, (signal) =>
    readMessages(target, query, signal),
  );
  const onSearch = (text: string) => {
    setPositions([]);
    setSearch(text);
  };
  const columns: Column<Message>[] = [
    {
      title: section === "topics" ? "Offset" : "Message",
      cell: ({ seq }) => <Link to={[section, name, "messages", seq]} label={`#${seq}`} />,
    },
    {
      title: "Payload",
      kind: "name",
      cell: ({ data }) =>
        data === null ? <span class="muted">binary</span> : <code class="clamp">{data}</code>,
    },
    { title: "State", secondary: true, cell: (message) => <MessageBadges message={message} /> },
    { title: "Published", secondary: true, cell: (message) => time(message.time_ms) },
    numeric("Size", "bytes", { format: bytes, secondary: true }),
  ];
  const head = resource.data?.messages.find((message) => !message.held);
  const origin = section === "queues" && positions.length === 0 && !search && originOf(head);
  const actions = (
    <>
      {origin && <ActionButton action={replaying(name, origin)} small />}
      {lastPage !== undefined && !search && (
        <button type="button" class="small" onClick={() => setPositions([lastPage])}>
          Show the newest
        </button>
      )}
    </>
  );
  return (
    <Card title="Messages" actions={actions}>
      <div class="toolbar">
        <Search label="Search by id or text" value={search} onSearch={onSearch} />
      </div>
      <Loaded resource={resource}>
        {({ messages, next }) => (
          <div aria-busy={resource.isLoading}>
            {messages.length > 0 ? (
              <Table label="Messages" columns={columns} rows={messages} rowKey={({ seq }) => seq} />
            ) : (
              <Empty
                title={search && !resource.isLoading ? `No messages match “${search}”` : "No messages"}
              />
            )}
            <Pager
              summary="Looking at a message does not consume it."
              previous={positions.length > 0 ? () => setPositions(positions.slice(0, -1)) : undefined}
              next={
                next === null || resource.isLoading ? undefined : () => setPositions([...positions, next])
              }
            />
          </div>
        )}
      </Loaded>
    </Card>
  );
}
