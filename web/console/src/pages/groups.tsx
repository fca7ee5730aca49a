// Consumer groups: their list, and the page of one group.
import type { JSX } from "preact";
import { admin, path } from "../api/client";
import { useHistory } from "../api/history";
import { useResource } from "../api/resource";
import type { Group } from "../api/types";
import { type Action, Actions } from "../components/action";
import { deletion } from "../components/common-actions";
import type { Values } from "../components/form";
import { HELP } from "../components/help";
import { HistoryCharts } from "../components/history";
import { Card, DetailPage, Facts, Stats, Status } from "../components/layout";
import { Link } from "../components/links";
import { type ListProps, numeric } from "../components/table";
import { count, duration, rate } from "../lib/format";
import { href } from "../lib/router";
import { Consumers } from "./consumers";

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
    { title: "Filter", kind: "text", secondary: true, cell: ({ filter }) => filter },
    numeric("Lag", "lag"),
    numeric("Unacked", "unacked", { secondary: true }),
    numeric("Members", "members", { secondary: true }),
    numeric("Acked", "rates.acked", { format: rate, secondary: true }),
  ],
};

function position(values: Values): object {
  const to = values.text("to");
  if (to === "earliest" || to === "latest") return { to };
  return to === "offset" ? { offset: values.number(to) } : { time_ms: new Date(values.text(to)).getTime() };
}

function actions({ topic, name }: Group): Action[] {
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
    deletion({
      noun: "group",
      name,
      path: () => path`topics/${topic}/groups/${name}`,
      consequence: "The group loses its position. The topic keeps its events.",
      then: href(["topics", topic]),
    }),
  ];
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
              ["Members", count(group.members)],
              ["Oldest event", duration(group.oldest_age_ms)],
              ["Lost to retention", count(group.lost)],
            ]}
          />
          <HistoryCharts history={history} backlog={{ ready: "Lag", unacked: "Unacked" }} />
          <Consumers params={{ topic, group: name }} />
          {(group.filter ?? group.dead_letter_topic) && (
            <Card title="Settings">
              <Facts
                items={[
                  ["Filter", group.filter && <code>{group.filter}</code>],
                  ["Dead-letter topic", group.dead_letter_topic && <Link to={["topics", group.dead_letter_topic]} />],
                ]}
              />
            </Card>
          )}
        </>
      )}
    </DetailPage>
  );
}
