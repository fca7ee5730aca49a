// Shows and searches the messages of a queue or topic without consuming them, and moves those of a queue.
import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { admin, path } from "../api/client";
import { readMessages } from "../api/messages";
import { POLL_MS, SEARCH_POLL_MS, usePolling } from "../api/resource";
import type { Message } from "../api/types";
import { type Action, ActionButton } from "../components/action";
import { Badge, Card } from "../components/layout";
import { Link } from "../components/links";
import { Empty, Loaded } from "../components/states";
import { type Column, numeric, Pager, Search, Table } from "../components/table";
import { bytes, count, plural, time } from "../lib/format";
import { setParams, useLocation } from "../lib/router";

export const MESSAGES_PER_PAGE = 20;

async function move(
  name: string,
  body: { target?: string; origin?: string; count?: number },
): Promise<string> {
  const { moved, remaining, stopped_by } = await admin<{
    moved: number;
    remaining: number;
    stopped_by: string | null;
  }>("POST", path`queues/${name}/move`, { body });
  const where = body.target === undefined ? "back" : `to “${body.target}”`;
  const summary = `Moved ${plural(moved, "message")} ${where}, ${count(remaining)} left.`;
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

/** Returns the queue to which a dead letter in `queue` can be sent back. */
export function originOf(message: Message, queue: string): string | undefined {
  const origin = message.deaths[0]?.queue;
  return origin === queue ? undefined : origin;
}

function replaying(name: string): Action {
  return {
    label: "Replay dead letters",
    title: `Replay the dead letters in “${name}”?`,
    description: "Each returns to the queue that it came from, with its original exchange and routing key.",
    submit: "Replay",
    fields: [{ name: "origin", label: "Only those from the queue", placeholder: "Any queue" }],
    run: (values) => move(name, { origin: values.optional("origin") }),
  };
}

export function MessageBadges({ message }: { message: Message }): JSX.Element {
  const [death] = message.deaths;
  return (
    <span class="badges">
      {message.hold && <Badge tone="info">{message.hold}</Badge>}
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
  const search = useLocation().query.get("search") ?? "";
  const target = path`${section}/${name}/messages`;
  const query = { search, after: positions.at(-1), max: MESSAGES_PER_PAGE };
  const resource = usePolling(target, query, search ? SEARCH_POLL_MS : POLL_MS, (signal) =>
    readMessages(target, query, signal),
  );
  const onSearch = (text: string) => {
    setPositions([]);
    setParams({ search: text });
  };
  const columns: Column<Message>[] = [
    {
      title: section === "topics" ? "Offset" : "Message",
      cell: ({ seq }) => <Link to={[section, name, "messages", seq]} label={`#${seq}`} />,
    },
    {
      title: "Payload",
      kind: "name",
      cell: ({ data, excerpt }) => (
        <>
          {data === null ? <span class="muted">binary</span> : <code class="clamp">{data}</code>}
          {excerpt !== undefined && excerpt !== data && <small class="excerpt">Found: {excerpt}</small>}
        </>
      ),
    },
    { title: "State", secondary: true, cell: (message) => <MessageBadges message={message} /> },
    { title: "Published", secondary: true, cell: (message) => time(message.time_ms) },
    numeric("Size", "bytes", { format: bytes, secondary: true }),
  ];
  const hasDeadLetters = section === "queues" && resource.data?.messages.some((message) => originOf(message, name));
  const actions = (
    <>
      {hasDeadLetters && !search && <ActionButton action={replaying(name)} small />}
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
