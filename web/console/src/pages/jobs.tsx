// The list of job queues, and the jobs of one queue.
import type { JSX } from "preact";
import { admin, path } from "../api/client";
import { useResource } from "../api/resource";
import { JOB_STATES, type JobQueue, type JobState, type JobSummary } from "../api/types";
import { type Action, ActionButton, actionColumn } from "../components/action";
import type { Field } from "../components/form";
import { DetailPage, Page, Status, Tabs, useTab } from "../components/layout";
import { Link } from "../components/links";
import { Empty, Loaded } from "../components/states";
import { type Column, List, PAGE_SIZE, Pager, Table, useOffset } from "../components/table";
import { count, time } from "../lib/format";
import { href, setParams } from "../lib/router";
import { runActions } from "./job";
import { SCHEDULE_LIST } from "./schedules";

const title = (state: JobState): string => state.charAt(0).toUpperCase() + state.slice(1);

function stateColumn(state: JobState): Column<JobQueue> {
  return {
    title: title(state),
    kind: "number",
    sort: state,
    secondary: state !== "waiting" && state !== "failed",
    cell: (queue) =>
      queue[state] === 0 ? (
        <span class="muted">0</span>
      ) : (
        <a
          class={state === "failed" ? "text-bad" : undefined}
          href={href(["jobs", queue.name], { tab: state })}
          aria-label={`${count(queue[state])} ${state} in ${queue.name}`}
        >
          {count(queue[state])}
        </a>
      ),
  };
}

const COLUMNS: Column<JobQueue>[] = [
  {
    title: "Queue",
    kind: "name",
    sort: "name",
    cell: ({ name, paused }) => (
      <>
        <Link to={["jobs", name]} /> {paused && <Status state="paused" />}
      </>
    ),
  },
  ...JOB_STATES.map(stateColumn),
];

/** Adds a job. Without a `queue`, the dialog asks for one. */
function adding(queue?: string): Action {
  const queueField: Field[] = queue ? [] : [{ name: "queue", label: "Queue", required: true }];
  return {
    label: "Add job",
    tone: "primary",
    title: queue ? `Add a job to “${queue}”` : "Add a job",
    fields: [
      ...queueField,
      { name: "data", label: "Data (JSON)", type: "textarea", required: true, initial: "{}" },
      { name: "name", label: "Name", half: true },
      { name: "priority", label: "Priority", type: "number", half: true },
      { name: "delay_ms", label: "Delay (ms)", type: "number", min: 0, half: true },
      { name: "attempts_max", label: "Attempts", type: "number", min: 1, half: true },
    ],
    async run(values) {
      const body = {
        data: values.json("data"),
        name: values.optional("name"),
        priority: values.number("priority"),
        delay_ms: values.number("delay_ms"),
        attempts_max: values.number("attempts_max"),
      };
      const target = path`job-queues/${queue ?? values.text("queue")}/jobs`;
      return `Added job ${(await admin<{ id: string }>("POST", target, { body })).id}.`;
    },
  };
}

const TABS = { queues: "Job queues", schedules: "Schedules" };

export function JobsPage(): JSX.Element {
  return (
    <Page title="Jobs" actions={<ActionButton action={adding()} />}>
      <Tabs tabs={TABS} />
      {useTab(TABS) === "schedules" ? (
        <List key="schedules" {...SCHEDULE_LIST} />
      ) : (
        <List
          label="Job queues"
          path="job-queues"
          member="queues"
          defaultSort="name"
          columns={COLUMNS}
          rowKey={({ name }) => name}
          emptyHint="A queue appears here with its first job."
        />
      )}
    </Page>
  );
}

const JOB_COLUMNS: Column<JobSummary>[] = [
  {
    title: "Job",
    kind: "name",
    cell: (job) => (
      <>
        <Link to={["jobs", job.queue, job.id]} />
        {job.error && <small class="text-bad clamp">{job.error}</small>}
      </>
    ),
  },
  { title: "Name", kind: "text", secondary: true, cell: (job) => job.type },
  { title: "State", cell: (job) => <Status state={job.state} /> },
  {
    title: "Failed attempts",
    kind: "number",
    secondary: true,
    cell: (job) => `${job.attempts} of ${job.attempts_max}`,
  },
  { title: "Created", secondary: true, cell: (job) => time(job.created_ms) },
  actionColumn(runActions),
];

function JobList({ queue }: { queue: JobQueue }): JSX.Element {
  const total = JOB_STATES.reduce((sum, state) => sum + queue[state], 0);
  const tabs = Object.fromEntries([
    ["all", `All (${count(total)})`],
    ...JOB_STATES.map((state) => [state, `${title(state)} (${count(queue[state])})`]),
  ]) as Record<JobState | "all", string>;
  const tab = useTab(tabs);
  const offset = useOffset();
  const resource = useResource<{ jobs: JobSummary[] }>(path`job-queues/${queue.name}/jobs`, {
    state: tab === "all" ? null : tab,
    offset,
    max: PAGE_SIZE,
  });
  const available = tab === "all" ? total : queue[tab];
  return (
    <>
      <Tabs tabs={tabs} />
      <div class="card" aria-busy={resource.isLoading}>
        <Loaded resource={resource}>
          {({ jobs }) => (
            <>
              {jobs.length > 0 ? (
                <Table label="Jobs" columns={JOB_COLUMNS} rows={jobs} rowKey={({ id }) => id} />
              ) : (
                <Empty title={tab === "all" ? "No jobs" : `No ${tab} jobs`} />
              )}
              {(offset > 0 || available > PAGE_SIZE) && (
                <Pager
                  summary={`From job ${count(offset + 1)} of ${count(available)}, newest first`}
                  previous={
                    offset > 0 ? () => setParams({ offset: Math.max(offset - PAGE_SIZE, 0) }) : undefined
                  }
                  next={
                    offset + PAGE_SIZE < available
                      ? () => setParams({ offset: offset + PAGE_SIZE })
                      : undefined
                  }
                />
              )}
            </>
          )}
        </Loaded>
      </div>
    </>
  );
}

function pausing({ name, paused }: JobQueue): Action {
  return {
    label: paused ? "Resume" : "Pause",
    async run() {
      await admin("POST", path`job-queues/${name}/${paused ? "resume" : "pause"}`);
      return `${paused ? "Resumed" : "Paused"} “${name}”.`;
    },
  };
}

export function JobQueuePage({ name }: { name: string }): JSX.Element {
  return (
    <DetailPage
      title={name}
      parents={[["Jobs", href(["jobs"])]]}
      resource={useResource<JobQueue>(path`job-queues/${name}`)}
      badges={(queue) => queue.paused && <Status state="paused" />}
      actions={(queue) => (
        <>
          <ActionButton action={adding(name)} />
          <ActionButton action={pausing(queue)} />
          <a class="button" href={href(["queues", name])}>
            Rates and workers
          </a>
        </>
      )}
    >
      {(queue) => <JobList queue={queue} />}
    </DetailPage>
  );
}
