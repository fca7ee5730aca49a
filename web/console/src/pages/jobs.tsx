// The list of job queues, and the jobs of one queue.
import type { JSX } from "preact";
import { admin, path } from "../api/client";
import { findJobs, FOUND_MAX, type JobQuery, retryFailed } from "../api/jobs";
import { SEARCH_POLL_MS, usePolling, useResource } from "../api/resource";
import { JOB_STATES, type JobQueue, type JobState, type JobSummary } from "../api/types";
import { type Action, ActionButton, actionColumn } from "../components/action";
import type { Field } from "../components/form";
import { DetailPage, Page, Status, Tabs, useTab } from "../components/layout";
import { Link } from "../components/links";
import { Empty, Loaded } from "../components/states";
import { type Column, List, PAGE_SIZE, Pager, Search, Table, useOffset } from "../components/table";
import { count, errorText, plural, time } from "../lib/format";
import { href, setParams, useLocation } from "../lib/router";
import { runActions } from "./job";
import { savingSchedule, SCHEDULE_LIST } from "./schedules";

const title = (state: JobState): string => state.charAt(0).toUpperCase() + state.slice(1);

/** Completed jobs may be removed at once, as those that routes and other protocols add are. */
const totalOf = (queue: JobQueue, state: JobState): number =>
  state === "completed" && queue.completed_total > queue.completed ? queue.completed_total : queue[state];

function stateColumn(state: JobState): Column<JobQueue> {
  return {
    title: title(state),
    kind: "number",
    sort: state === "completed" ? "completed_total" : state,
    secondary: state !== "waiting" && state !== "failed",
    cell: (queue) =>
      totalOf(queue, state) === 0 ? (
        <span class="muted">0</span>
      ) : (
        <a
          class={state === "failed" ? "text-bad" : undefined}
          href={href(["jobs", queue.name], { tab: state })}
          aria-label={`${count(totalOf(queue, state))} ${state} in ${queue.name}`}
        >
          {count(totalOf(queue, state))}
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
  const showsSchedules = useTab(TABS) === "schedules";
  return (
    <Page title="Jobs" actions={<ActionButton action={showsSchedules ? savingSchedule() : adding()} />}>
      <Tabs tabs={TABS} />
      {showsSchedules ? (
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

function retryingAll(queue: string): Action {
  return {
    label: "Retry all",
    title: `Retry the failed jobs of “${queue}”?`,
    async run() {
      const { retried } = await admin<{ retried: number }>("POST", path`job-queues/${queue}/retry`);
      return `Retried ${plural(retried, "job")}.`;
    },
  };
}

function retryingMatches(query: JobQuery): Action {
  return {
    label: "Retry matching",
    title: `Retry the failed jobs that match “${query.search}”?`,
    description: `Up to ${count(FOUND_MAX)} jobs are retried at once. Keep this page open until they are.`,
    async run() {
      const found = await findJobs(query);
      const { retried, error } = await retryFailed(found);
      const done = `Retried ${plural(retried, "job")}.`;
      if (error) throw new Error(`${done} The next one failed: ${errorText(error)}`);
      return found.isPartial ? `${done} There may be more.` : done;
    },
  };
}

function JobPager({ total, noun }: { total: number; noun: string }): JSX.Element | null {
  const offset = useOffset();
  if (offset === 0 && total <= PAGE_SIZE) return null;
  return (
    <Pager
      summary={`From ${noun} ${count(offset + 1)} of ${count(total)}, newest first`}
      previous={offset > 0 ? () => setParams({ offset: Math.max(offset - PAGE_SIZE, 0) }) : undefined}
      next={offset + PAGE_SIZE < total ? () => setParams({ offset: offset + PAGE_SIZE }) : undefined}
    />
  );
}

function JobTable({ jobs, emptyTitle }: { jobs: JobSummary[]; emptyTitle: string }): JSX.Element {
  if (jobs.length === 0) return <Empty title={emptyTitle} />;
  return <Table label="Jobs" columns={JOB_COLUMNS} rows={jobs} rowKey={({ id }) => id} />;
}

function AllJobs({ query: { queue, state }, total }: { query: JobQuery; total: number }): JSX.Element {
  const params = { state, offset: useOffset(), max: PAGE_SIZE, etags: true };
  const resource = useResource<{ jobs: JobSummary[] }>(path`job-queues/${queue}/jobs`, params);
  return (
    <Loaded resource={resource}>
      {({ jobs }) => (
        <div aria-busy={resource.isLoading}>
          <JobTable jobs={jobs} emptyTitle={state ? `No ${state} jobs` : "No jobs"} />
          <JobPager total={total} noun="job" />
        </div>
      )}
    </Loaded>
  );
}

function MatchingJobs({ query }: { query: JobQuery }): JSX.Element {
  const offset = useOffset();
  const resource = usePolling(query.queue, { ...query }, SEARCH_POLL_MS, (signal) => findJobs(query, signal));
  return (
    <Loaded resource={resource}>
      {({ jobs, isPartial }) => (
        <div aria-busy={resource.isLoading}>
          {isPartial && (
            <p class="notice warn" role="status">
              Only the newest {count(FOUND_MAX)} matches are shown.
            </p>
          )}
          <JobTable
            jobs={jobs.slice(offset, offset + PAGE_SIZE)}
            emptyTitle={`No jobs match “${query.search}”`}
          />
          <JobPager total={jobs.length} noun="match" />
        </div>
      )}
    </Loaded>
  );
}

function tabLabel(queue: JobQueue, state: JobState): string {
  const [kept, total] = [queue[state], totalOf(queue, state)];
  return `${title(state)} (${count(total)}${kept < total ? `, ${count(kept)} kept` : ""})`;
}

function JobList({ queue }: { queue: JobQueue }): JSX.Element {
  const total = JOB_STATES.reduce((sum, state) => sum + queue[state], 0);
  const tabs = Object.fromEntries([
    ["all", `All (${count(total)})`],
    ...JOB_STATES.map((state) => [state, tabLabel(queue, state)]),
  ]) as Record<JobState | "all", string>;
  const tab = useTab(tabs);
  const search = useLocation().query.get("search") ?? "";
  const query = { queue: queue.name, state: tab === "all" ? null : tab, search };
  return (
    <>
      <Tabs tabs={tabs} />
      <div class="card">
        <div class="toolbar">
          <Search
            label="Search by id, name, error or data"
            value={search}
            onSearch={(search) => setParams({ search, offset: null })}
          />
          {tab === "failed" && queue.failed > 0 && (
            <ActionButton action={search ? retryingMatches(query) : retryingAll(queue.name)} />
          )}
        </div>
        {search ? (
          <MatchingJobs query={query} />
        ) : (
          <AllJobs query={query} total={tab === "all" ? total : queue[tab]} />
        )}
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
