// Job schedules: their list, and the page of one schedule.
import type { JSX } from "preact";
import { path } from "../api/client";
import { useRow } from "../api/resource";
import type { Schedule } from "../api/types";
import { ActionButton } from "../components/action";
import { deletion } from "../components/common-actions";
import { HELP } from "../components/help";
import { Card, DetailPage, Facts } from "../components/layout";
import { Link } from "../components/links";
import { type ListProps, numeric } from "../components/table";
import { count, duration, time } from "../lib/format";
import { href } from "../lib/router";

const rule = ({ pattern, every_ms }: Schedule) =>
  pattern ? <code>{pattern}</code> : `every ${duration(every_ms)}`;

export const SCHEDULE_LIST: ListProps<Schedule> = {
  label: "Schedules",
  path: "schedules",
  defaultSort: "next_ms",
  rowKey: ({ name }) => name,
  help: HELP.schedules,
  emptyHint: "A job client can add a schedule that creates jobs at fixed times.",
  columns: [
    { title: "Name", kind: "name", sort: "name", cell: ({ name }) => <Link to={["schedules", name]} /> },
    {
      title: "Queue",
      kind: "text",
      sort: "queue",
      secondary: true,
      cell: ({ queue }) => <Link to={["jobs", queue]} />,
    },
    { title: "Repeats", secondary: true, cell: rule },
    { title: "Next run", sort: "next_ms", cell: ({ next_ms }) => time(next_ms) },
    numeric("Runs", "runs", { secondary: true }),
  ],
};

export function SchedulePage({ name }: { name: string }): JSX.Element {
  const list = href(["jobs"], { tab: "schedules" });
  const deleting = deletion({
    noun: "schedule",
    name,
    path: () => path`schedules/${name}`,
    consequence: "It will create no more jobs.",
    then: list,
  });
  return (
    <DetailPage
      title={name}
      parents={[["Schedules", list]]}
      resource={useRow<Schedule>("schedules", "name", name)}
      actions={() => <ActionButton action={deleting} />}
    >
      {(schedule) => (
        <Card title="Settings">
          <Facts
            items={[
              ["Queue", <Link to={["jobs", schedule.queue]} />],
              ["Repeats", rule(schedule)],
              ["Time zone", schedule.timezone],
              ["Next run", time(schedule.next_ms)],
              ["Runs", count(schedule.runs)],
              ["Maximum runs", schedule.runs_max],
            ]}
          />
        </Card>
      )}
    </DetailPage>
  );
}
