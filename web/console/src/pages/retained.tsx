// Lists, sets and clears retained messages.
import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { admin } from "../api/client";
import { useResource } from "../api/resource";
import type { Message } from "../api/types";
import { type Action, ActionButton, actionColumn } from "../components/action";
import { deletion } from "../components/common-actions";
import { HELP } from "../components/help";
import { Empty, Loaded } from "../components/states";
import { type Column, numeric, PAGE_SIZE, Pager, Search, Table } from "../components/table";
import { bytes } from "../lib/format";
import { isJson } from "../lib/json";

const PREVIEW_BYTES = 1024;
const PATTERN_HINT = "A pattern must match the whole topic. Write tele.*.# for the MQTT filter tele/+/#.";

type Row = Pick<Message, "data" | "bytes" | "truncated"> & { topic: string };

const setting: Action = {
  label: "Set message",
  title: "Set a retained message",
  description: "It replaces the topic's retained message, and the current subscribers receive it.",
  fields: [
    { name: "key", label: "Topic", placeholder: "sensors.cellar", required: true },
    { name: "data", label: "Payload", type: "textarea", required: true },
  ],
  async run(values) {
    const [key, data] = [values.text("key"), values.text("data")];
    const body = { key, data, content_type: isJson(data) ? "application/json" : undefined };
    await admin("POST", "retained", { body });
    return `Set the retained message of “${key}”.`;
  },
};

const COLUMNS: Column<Row>[] = [
  { title: "Topic", kind: "name", cell: ({ topic }) => topic },
  {
    title: "Payload",
    kind: "name",
    cell: ({ data, truncated }) =>
      data === null ? <span class="muted">binary</span> : <code>{truncated ? `${data}…` : data}</code>,
  },
  numeric("Size", "bytes", { format: bytes, secondary: true }),
  actionColumn(({ topic }) => [
    deletion({
      noun: "retained message",
      name: topic,
      path: () => "retained",
      params: { topic },
      consequence: "The current subscribers receive an empty message.",
    }),
  ]),
];

export function RetainedMessages(): JSX.Element {
  const [pattern, setPattern] = useState("");
  // The API pages forwards only, so going back needs the positions of the earlier pages.
  const [positions, setPositions] = useState<string[]>([]);
  const resource = useResource<{ messages: Row[]; more: boolean }>("retained", {
    topic: pattern || undefined,
    after: positions.at(-1),
    max: PAGE_SIZE,
    data_max: PREVIEW_BYTES,
    etags: true,
  });
  const onSearch = (text: string) => {
    setPattern(text);
    setPositions([]);
  };
  return (
    <div class="card">
      <div class="toolbar">
        <Search label="Pattern, such as sensors.#" value={pattern} onSearch={onSearch} />
        <ActionButton action={setting} />
      </div>
      <Loaded resource={resource}>
        {({ messages, more }) => {
          const last = messages.at(-1);
          const hasNext = more && last && !resource.isLoading;
          return (
            <>
              {last ? (
                <Table label="Retained" columns={COLUMNS} rows={messages} rowKey={({ topic }) => topic} />
              ) : (
                <Empty
                  title={pattern ? `No retained messages match “${pattern}”` : "No retained messages"}
                  help={HELP.retained}
                >
                  {pattern && PATTERN_HINT}
                </Empty>
              )}
              <Pager
                summary="A retained message stays until it expires, or is replaced or deleted."
                previous={positions.length > 0 ? () => setPositions(positions.slice(0, -1)) : undefined}
                next={hasNext ? () => setPositions([...positions, last.topic]) : undefined}
              />
            </>
          );
        }}
      </Loaded>
    </div>
  );
}
