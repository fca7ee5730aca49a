// Job schedules: their list, and the page of one schedule.
import type { JSX } from "preact";
import { admin, path } from "../api/client";
import { useResource } from "../api/resource";
import type { Schedule, ScheduleDetails } from "../api/types";
import { type Action, Actions } from "../components/action";
import { deletion } from "../components/common-actions";
import type { Field } from "../components/form";
import { HELP } from "../components/help";
import { Card, Code, DetailPage, Facts } from "../components/layout";
import { Link } from "../components/links";
import { type ListProps, numeric } from "../components/table";
import { count, duration, json, time } from "../lib/format";
import { member } from "../lib/json";
import { href, navigate } from "../lib/router";

const rule = ({ pattern, every_ms }: Schedule) =>
  pattern ? <code>{pattern}</code> : `every ${duration(every_ms)}`;

export const SCHEDULE_LIST: ListProps<Schedule> = {
  label: "Schedules",
  path: "schedules",
  defaultSort: "next_ms",
  rowKey: ({ name }) => name,
  help: HELP.schedules,
  emptyHint: "A schedule adds jobs at fixed times.",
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
    numeric("Jobs added", "runs", { secondary: true }),
  ],
};

const dataOf = ({ data }: ScheduleDetails): string | undefined =>
  data.json === undefined ? undefined : json(member(data, "json"));

function fields(schedule?: ScheduleDetails): Field[] {
  const nameField: Field[] = schedule ? [] : [{ name: "name", label: "Name", required: true, half: true }];
  const timing = schedule?.every_ms ? "every" : "cron";
  const isCron = { half: true, when: ["timing", "cron"] } satisfies Partial<Field>;
  const limit = { type: "number", min: 1, half: true } satisfies Partial<Field>;
  const options: Field["options"] = [
    ["cron", "By a cron expression"],
    ["every", "At an interval"],
  ];
  return [
    ...nameField,
    { name: "queue", label: "Queue", required: true, initial: schedule?.queue, half: !schedule },
    { name: "timing", label: "Repeats", options, initial: timing },
    { name: "pattern", label: "Cron expression", required: true, initial: schedule?.pattern, placeholder: "0 9 * * *", ...isCron },
    { name: "timezone", label: "Time zone", initial: schedule?.timezone, placeholder: "The server's", ...isCron },
    {
      name: "every_ms",
      label: "Interval (ms)",
      type: "number",
      min: 1,
      required: true,
      initial: schedule?.every_ms,
      when: ["timing", "every"],
    },
    {
      name: "data",
      label: "Data (JSON)",
      type: "textarea",
      initial: schedule ? dataOf(schedule) : "{}",
      placeholder: schedule && "Unchanged",
    },
    { name: "job_name", label: "Job name", initial: schedule?.job_name, half: true },
    { name: "runs_max", label: "Maximum jobs", initial: schedule?.runs_max, placeholder: "Unlimited", ...limit },
    { name: "priority", label: "Priority", type: "number", initial: schedule?.priority, half: true },
    { name: "attempts_max", label: "Attempts", initial: schedule?.attempts_max, ...limit },
    {
      name: "overlap",
      label: "Add a job even if the previous one has not finished",
      type: "checkbox",
      initial: schedule?.overlap,
    },
    {
      name: "catch_up",
      label: "Add one job for the runs that a downtime has missed",
      type: "checkbox",
      initial: schedule?.catch_up,
    },
  ];
}

/** Edits `schedule`, or creates one. */
export function savingSchedule(schedule?: ScheduleDetails): Action {
  return {
    label: schedule ? "Edit" : "New schedule",
    tone: "primary",
    title: schedule ? `Edit “${schedule.name}”` : "New schedule",
    submit: schedule ? "Save" : "Create",
    fields: fields(schedule),
    async run(values) {
      const name = schedule?.name ?? values.text("name");
      const body = {
        queue: values.text("queue"),
        pattern: values.optional("pattern"),
        timezone: values.optional("timezone"),
        every_ms: values.number("every_ms"),
        // Unchanged data keeps the encoding that its client chose.
        data: schedule && values.text("data") === dataOf(schedule) ? undefined : values.json("data"),
        job_name: values.optional("job_name") ?? null,
        runs_max: values.number("runs_max") ?? null,
        priority: values.number("priority") ?? 0,
        attempts_max: values.number("attempts_max"),
        overlap: values.flag("overlap"),
        catch_up: values.flag("catch_up"),
      };
      await admin("PUT", path`schedules/${name}`, { body, creates: !schedule });
      if (!schedule) navigate(href(["schedules", name]));
      return `Saved schedule “${name}”.`;
    },
  };
}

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
      resource={useResource<ScheduleDetails>(path`schedules/${name}`)}
      actions={(schedule) => <Actions actions={[savingSchedule(schedule), deleting]} />}
    >
      {(schedule) => (
        <div class="columns">
          <Card title="Settings">
            <Facts
              items={[
                ["Queue", <Link to={["jobs", schedule.queue]} />],
                ["Repeats", rule(schedule)],
                ["Time zone", schedule.timezone],
                ["Next run", time(schedule.next_ms)],
                ["Jobs added", count(schedule.runs)],
                ["Maximum jobs", schedule.runs_max],
                ["While a job is unfinished", schedule.overlap ? "Runs add more jobs" : "Runs are skipped"],
                ["After a downtime", schedule.catch_up ? "Missed runs add one job" : "Missed runs are skipped"],
              ]}
            />
          </Card>
          <Card title="Job">
            <Facts
              items={[
                ["Name", schedule.job_name],
                ["Priority", schedule.priority],
                ["Attempts", schedule.attempts_max],
                ["Data", schedule.data.json !== undefined && <Code>{dataOf(schedule) ?? ""}</Code>],
              ]}
            />
          </Card>
        </div>
      )}
    </DetailPage>
  );
}
