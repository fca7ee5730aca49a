// Searches jobs, and retries those that match.
import type { Params } from "../lib/router";
import { admin, ApiError, path } from "./client";
import { vhost } from "./session";
import type { JobState, JobSummary } from "./types";

export const FOUND_MAX = 1000;
const PARALLEL_RETRIES = 4;

export interface JobQuery {
  queue: string;
  state: JobState | null;
  search: string;
}

export interface Found {
  jobs: JobSummary[];
  /** Whether the search stopped at `FOUND_MAX` jobs. */
  isPartial: boolean;
}

const isMissing = (error: unknown): boolean => error instanceof ApiError && error.status === 404;

async function readJob(id: string, params: Params): Promise<JobSummary | null> {
  try {
    return await admin<JobSummary>("GET", path`jobs/${id}`, { params });
  } catch (error) {
    if (isMissing(error)) return null;
    throw error;
  }
}

/** Finds jobs by a part of their id, name, last error or data, newest first. */
export async function findJobs({ queue, state, search }: JobQuery, signal?: AbortSignal): Promise<Found> {
  const params = { vhost: vhost(), state, search };
  // New jobs shift the pages, so a job can be listed twice.
  const found = new Map<string, JobSummary>();
  let offset: number | undefined = 0;
  while (offset !== undefined && found.size < FOUND_MAX) {
    const page: { jobs: JobSummary[]; next_offset?: number } = await admin(
      "GET",
      path`job-queues/${queue}/jobs`,
      { params: { ...params, offset, max: FOUND_MAX - found.size }, signal },
    );
    for (const job of page.jobs) found.set(job.id, job);
    offset = page.next_offset;
  }
  return { jobs: [...found.values()], isPartial: offset !== undefined };
}

/** Retries those of the jobs that are still failed, oldest first. Stops at the first error. */
export async function retryFailed(jobs: JobSummary[]): Promise<{ retried: number; error?: unknown }> {
  const [remaining, params] = [[...jobs], { vhost: vhost() }];
  const outcome: { retried: number; error?: unknown } = { retried: 0 };
  const work = async () => {
    for (let job = remaining.pop(); job && !outcome.error; job = remaining.pop()) {
      // The same route runs a completed job again, and somebody else may have retried this one.
      if ((await readJob(job.id, params))?.state !== "failed") continue;
      await admin("POST", path`jobs/${job.id}/retry`, { params });
      outcome.retried += 1;
    }
  };
  await Promise.all(
    Array.from({ length: PARALLEL_RETRIES }, () => work().catch((error) => (outcome.error ??= error))),
  );
  return outcome;
}
