// The page of one job: its data, result, attempts, log and history.
import type { JSX } from "preact";
import { admin, path } from "../api/client";
import { useResource } from "../api/resource";
import type { Job, JobData, JobSummary } from "../api/types";
import { type Action, Actions } from "../components/action";
import { deletion } from "../components/common-actions";
import { Card, Code, DetailPage, type Fact, Facts, Status } from "../components/layout";
import { Link } from "../components/links";
import { bytes, elapsed, json, time } from "../lib/format";
import { member } from "../lib/json";
import { href } from "../lib/router";

/** The actions that make a job ready to run. */
export function runActions({ id, state }: JobSummary): (Action | false)[] {
  const run = (verb: string) => async () => {
    const changed = await admin<{ state: string | null }>("POST", path`jobs/${id}/${verb}`);
    return `Job ${id} is ${changed.state ?? "finished"} now.`;
  };
  const description = "The job has completed, so its work will be done a second time.";
  return [
    state === "failed" && { label: "Retry", run: run("retry") },
    state === "completed" && {
      label: "Run again",
      title: "Run this job again?",
      description,
      run: run("retry"),
    },
    state === "delayed" && { label: "Run now", run: run("promote") },
  ];
}

function Data({ title, data }: { title: string; data: JobData }): JSX.Element {
  const text = data.json === undefined ? (data.text ?? data.base64) : json(member(data, "json"));
  const absence = data.bytes === 0 ? "None" : `${bytes(data.bytes)}, too large to show`;
  return (
    <Card title={title}>
      <div class="card-body">{text ? <Code>{text}</Code> : <p class="muted">{absence}</p>}</div>
    </Card>
  );
}

function details(job: Job): Fact[] {
  const links = (ids: string[]) =>
    ids.length > 0 &&
    ids.map((id) => (
      <div key={id}>
        <Link to={["jobs", job.queue, id]} />
      </div>
    ));
  const at = (ms: number | null) => ms !== null && time(ms);
  return [
    ["Name", job.type],
    ["Priority", job.priority],
    ["Failed attempts", `${job.attempts} of ${job.attempts_max}`],
    ["Progress", job.progress > 0 && `${job.progress}% ${job.progress_text ?? ""}`],
    ["Created", at(job.created_ms)],
    ["Due", at(job.run_ms)],
    ["Started", at(job.started_ms)],
    ["Finished", at(job.finished_ms)],
    ["Parent", links(job.parent ? [job.parent] : [])],
    ["Waits for", job.state === "dependent" && links(job.needs)],
    ["Children", links(job.children)],
  ];
}

function Failures({ job }: { job: Job }): JSX.Element {
  const items = job.failures.toReversed().map((failure): Fact => [
    `Attempt ${failure.attempt}`,
    <>
      <div class="text-bad">{failure.error}</div>
      <small class="muted">
        {time(failure.failed_ms)}: {failure.reason} after {elapsed(failure.failed_ms - failure.started_ms)}
      </small>
    </>,
  ]);
  return (
    <Card title="Failed attempts">
      <Facts items={items} />
      {job.stack && (
        <div class="card-body">
          <Code>{job.stack.join("\n")}</Code>
        </div>
      )}
    </Card>
  );
}

export function JobPage({ queue: linkedQueue, id }: { queue: string; id: string }): JSX.Element {
  const resource = useResource<Job>(path`jobs/${id}`);
  // A link to a parent or child does not know that job's queue.
  const queue = resource.data?.queue ?? linkedQueue;
  const deleting = deletion({
    noun: "job",
    name: id,
    path: () => path`jobs/${id}`,
    consequence: "Its data and history are deleted with it.",
    then: href(["jobs", queue]),
  });
  return (
    <DetailPage
      title={id}
      parents={[
        ["Jobs", href(["jobs"])],
        [queue, href(["jobs", queue])],
      ]}
      resource={resource}
      badges={(job) => <Status state={job.state} />}
      actions={(job) => (
        <Actions
          actions={[...runActions(job), job.state !== "active" && job.state !== "completed" && deleting]}
        />
      )}
    >
      {(job) => (
        <div class="columns">
          <div class="stack">
            <Data title="Data" data={job.data} />
            {job.result && <Data title="Result" data={job.result} />}
            {job.failures.length > 0 && <Failures job={job} />}
            <Card title="Log">
              <Facts
                items={job.log.map(({ time_ms, level, text }) => [
                  time(time_ms),
                  level === "info" ? (
                    text
                  ) : (
                    <>
                      <Status state={level} /> {text}
                    </>
                  ),
                ])}
              />
            </Card>
          </div>
          <div class="stack">
            <Card title="Details">
              <Facts items={details(job)} />
            </Card>
            <Card title="History">
              <Facts items={job.steps.map((step) => [time(step.time_ms), <Status state={step.state} />])} />
            </Card>
          </div>
        </div>
      )}
    </DetailPage>
  );
}
