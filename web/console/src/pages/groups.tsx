// Consumer groups: their list, and the page of one group.
import type { JSX } from "preact";
import { admin, path } from "../api/client";
import { useHistory } from "../api/history";
import { useResource } from "../api/resource";
import { vhost } from "../api/session";
import type { BlockedKey, Group, GroupDeadLetter, GroupDeadLetters } from "../api/types";
import { type Action, Actions } from "../components/action";
import { deletion } from "../components/common-actions";
import { deadLetterActions } from "../components/dead-letter-actions";
import type { Values } from "../components/form";
import { HELP } from "../components/help";
import { HistoryCharts } from "../components/history";
import type { Report } from "../components/import-report";
import { Card, DetailPage, Facts, Stats, Status } from "../components/layout";
import { Link } from "../components/links";
import { Loaded } from "../components/states";
import { type Column, type ListProps, numeric, Table } from "../components/table";
import { count, duration, elapsed, rate, text, time } from "../lib/format";
import { href, navigate } from "../lib/router";
import { Consumers } from "./consumers";

const DEAD_LETTERS_SHOWN = 20;
const DISTRIBUTIONS = ["balanced", "sticky", "ordered", "filtered"];

export const GROUP_LIST: ListProps<Group> = {
  label: "Consumer groups",
  path: "groups",
  defaultSort: "-lag",
  rowKey: ({ topic, name }) => JSON.stringify([topic, name]),
  help: HELP.groups,
  emptyHint: "The first member of a group creates it.",
  columns: [
    {
      title: "Group",
      kind: "name",
      sort: "name",
      cell: ({ topic, name, paused }) => (
        <>
          <Link to={["topics", topic, "groups", name]} /> {paused && <Status state="paused" />}
        </>
      ),
    },
    {
      title: "Topic",
      kind: "text",
      sort: "topic",
      secondary: true,
      cell: ({ topic }) => <Link to={["topics", topic]} />,
    },
    { title: "Distribution", sort: "distribution", secondary: true, cell: ({ distribution }) => distribution },
    { title: "Filter", kind: "text", secondary: true, cell: ({ filter }) => filter },
    numeric("Lag", "lag"),
    numeric("Unacked", "unacked", { secondary: true }),
    numeric("Dead letters", "dead_letters", { secondary: true }),
    numeric("Members", "members", { secondary: true }),
    numeric("Acked", "rates.acked", { format: rate, secondary: true }),
  ],
};

export const addingGroup: Action = {
  label: "New group",
  title: "New consumer group",
  description: "The group starts at the next event, and keeps its position until a member joins.",
  submit: "Create",
  fields: [
    { name: "topic", label: "Topic or pattern", required: true, placeholder: "orders.#", half: true },
    { name: "name", label: "Name", required: true, half: true },
    { name: "distribution", label: "Distribution", options: DISTRIBUTIONS.map((name) => [name, name]) },
    {
      name: "filter",
      label: "Filter",
      placeholder: "type = 'order.paid'",
      hint: "Optional CloudEvents SQL, for a filtered or ordered group.",
    },
  ],
  async run(values) {
    const [topic, name] = [values.text("topic"), values.text("name")];
    const group = { topic, name, distribution: values.text("distribution"), filter: values.optional("filter") };
    // Only definitions create a group without joining it. They would also update one that exists.
    const send = (dry_run: boolean): Promise<Report> =>
      admin("POST", "definitions", { params: { vhost: vhost(), dry_run }, body: { framegate_groups: [group] } });
    const { changes } = await send(true);
    if (!changes.some(({ action }) => action === "create")) throw new Error(`group “${name}” already exists`);
    await send(false);
    navigate(href(["topics", topic, "groups", name]));
    return `Created group “${name}”.`;
  },
};

function position(values: Values): object {
  const to = values.text("to");
  if (to === "earliest" || to === "latest") return { to };
  return to === "offset" ? { offset: values.number(to) } : { time_ms: new Date(values.text(to)).getTime() };
}

function schedule(input: string): number[] | null {
  if (input.trim() === "") return null;
  if (!/^\s*\d+\s*(,\s*\d+\s*)*$/.test(input)) {
    throw new Error(`invalid retry schedule ${input}: expected milliseconds, separated by commas`);
  }
  return input.split(",").map(Number);
}

function retries({ topic, name, max_attempts, schedule_ms }: Group): Action {
  return {
    label: "Retries",
    title: `Retries of group “${name}”`,
    description: "These settings take precedence over those that the group's members ask for.",
    fields: [
      {
        name: "max_attempts",
        label: "Delivery limit",
        type: "number",
        min: 1,
        max: 100,
        initial: max_attempts,
        hint: "After this many attempts, an event becomes a dead letter. Leave it empty for the default.",
      },
      {
        name: "schedule_ms",
        label: "Retry schedule (ms)",
        initial: schedule_ms?.join(", "),
        placeholder: "1000, 2000, 4000, 8000, 16000",
        hint: "The delays between attempts. The last one repeats.",
      },
    ],
    async run(values) {
      const body = {
        max_attempts: values.number("max_attempts") ?? null,
        schedule_ms: schedule(values.text("schedule_ms")),
      };
      await admin("PATCH", path`topics/${topic}/groups/${name}`, { body });
      return "Changed the retries.";
    },
  };
}

/** A webhook's page manages its retries and dead letters. */
const isWebhook = ({ name }: Group): boolean => /^webhook-[\da-f-]{36}$/.test(name);

function actions(group: Group): Action[] {
  const { topic, name } = group;
  const letters = deadLetterActions(admin, path`topics/${topic}/groups/${name}/dead-letters`, "this group");
  const seeking: Action = {
    label: "Seek",
    title: `Move group “${name}”`,
    description: "Seeking back delivers events again. Seeking forward skips them.",
    fields: [
      {
        name: "to",
        label: "Position",
        options: [
          ["earliest", "The earliest event"],
          ["latest", "The end"],
          ["offset", "An offset"],
          ["time", "A time"],
        ],
      },
      { name: "offset", label: "Offset", type: "number", min: 0, required: true, when: ["to", "offset"] },
      { name: "time", label: "Time", type: "datetime-local", required: true, when: ["to", "time"] },
    ],
    async run(values) {
      const body = position(values);
      const { offset } = await admin<Group>("POST", path`topics/${topic}/groups/${name}/seek`, { body });
      return `Moved the group to offset ${count(offset)}.`;
    },
  };
  return [
    seeking,
    ...(isWebhook(group) ? [] : [retries(group), ...(group.dead_letters ? letters : [])]),
    deletion({
      noun: "group",
      name,
      path: () => path`topics/${topic}/groups/${name}`,
      consequence: "The group loses its position and its dead letters. The topic keeps its events.",
      then: href(["topics", topic]),
    }),
  ];
}

const BLOCKED_COLUMNS: Column<BlockedKey>[] = [
  { title: "Key", kind: "name", cell: ({ key }) => key },
  numeric("Offset", "offset", { secondary: true }),
  numeric("Attempts", "attempts"),
  numeric("Waiting events", "waiting"),
  { title: "Next attempt", secondary: true, cell: (key) => time(key.next_attempt_ms) },
];

const DEAD_LETTER_COLUMNS: Column<GroupDeadLetter>[] = [
  { title: "Time", cell: (letter) => time(letter.time_ms) },
  { title: "Event", kind: "text", cell: ({ message }) => text(message.attributes.id ?? "") },
  { title: "Topic", kind: "text", secondary: true, cell: ({ message }) => message.keys[0] },
  { title: "Payload", kind: "text", secondary: true, cell: ({ message }) => message.data },
  { title: "Reason", cell: ({ reason }) => reason },
  numeric("Attempts", "attempts", { secondary: true }),
];

function DeadLetters({ topic, name }: { topic: string; name: string }): JSX.Element {
  const params = { max: DEAD_LETTERS_SHOWN, data_max: 200 };
  const resource = useResource<GroupDeadLetters>(path`topics/${topic}/groups/${name}/dead-letters`, params);
  return (
    <Card title="Oldest dead letters">
      <Loaded resource={resource}>
        {({ dead_letters: rows }) => (
          <Table label="Dead letters" columns={DEAD_LETTER_COLUMNS} rows={rows} rowKey={({ offset }) => String(offset)} />
        )}
      </Loaded>
    </Card>
  );
}

export function GroupPage({ topic, name }: { topic: string; name: string }): JSX.Element {
  const history = useHistory(path`topics/${topic}/groups/${name}/history`);
  return (
    <DetailPage
      title={name}
      parents={[
        ["Topics", href(["topics"])],
        [topic, href(["topics", topic])],
      ]}
      resource={useResource<Group>(path`topics/${topic}/groups/${name}`)}
      badges={(group) => group.paused && <Status state="paused" />}
      actions={(group) => <Actions actions={actions(group)} />}
    >
      {(group) => (
        <>
          <Stats
            items={[
              ["Lag", count(group.lag)],
              ["Offset", count(group.offset)],
              ["Unacked", count(group.unacked)],
              ["Retrying", count(group.waiting)],
              ["Dead letters", count(group.dead_letters)],
              ["Members", count(group.members)],
              ["Oldest event", elapsed(group.oldest_age_ms)],
              ["Lost to retention", count(group.lost)],
            ]}
          />
          {group.blocked.length > 0 && (
            <Card title={`Blocked keys (${count(group.blocked_keys)})`}>
              <Table label="Blocked keys" columns={BLOCKED_COLUMNS} rows={group.blocked} rowKey={({ offset }) => String(offset)} />
            </Card>
          )}
          {group.dead_letters > 0 && !isWebhook(group) && <DeadLetters topic={topic} name={name} />}
          <HistoryCharts history={history} backlog={{ ready: "Lag", unacked: "Unacked" }} />
          <Consumers params={{ topic, group: name }} />
          <Card title="Settings">
            <Facts
              items={[
                ["Distribution", group.distribution],
                ["Filter", group.filter && <code>{group.filter}</code>],
                ["Delivery limit", !isWebhook(group) && (group.max_attempts ?? "None")],
                ["Retry schedule", !isWebhook(group) && (group.schedule_ms?.map(duration).join(", ") ?? "Default")],
                ["Evicted dead letters", group.dead_letters_evicted > 0 && count(group.dead_letters_evicted)],
                ["Dead-letter topic", group.dead_letter_topic && <Link to={["topics", group.dead_letter_topic]} />],
              ]}
            />
          </Card>
        </>
      )}
    </DetailPage>
  );
}
