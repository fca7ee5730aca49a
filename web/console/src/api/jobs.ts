// Searching and retrying many jobs. The admin API only lists jobs by state, and retries them one at a time.
import type { Params } from "../lib/router";
import { admin, ApiError, path } from "./client";
import { vhost } from "./session";
import type { JobState, JobSummary } from "./types";

export const SEARCHED_MAX = 10_000;
export const RETRIED_MAX = 1000;
/** The server's limit for one page. */
const PAGE_MAX = 1000;
const PARALLEL_RETRIES = 4;

export interface JobQuery {
  queue: string;
  state: JobState | null;
  search: string;
}

export interface Found {
  jobs: JobSummary[];
  /** Whether older jobs were left unsearched. */
  isPartial: boolean;
}

const isMissing = (error: unknown): boolean => error instanceof ApiError && error.status === 404;

async function readJob(id: string, params: Params, signal?: AbortSignal): Promise<JobSummary | null> {
  try {
    return await admin<JobSummary>("GET", path`jobs/${id}`, { params, signal });
  } catch (error) {
    if (isMissing(error)) return null;
    throw error;
  }
}

/** Finds jobs by a part of their id, name or last error, newest first. Stops once it has `max` of them. */
export async function findJobs(query: JobQuery, max: number, signal?: AbortSignal): Promise<Found> {
  const { queue, state, search } = query;
  const [wanted, params] = [search.toLowerCase(), { vhost: vhost() }];
  // New jobs shift the pages, so a job can be listed twice.
  const found = new Map<string, JobSummary>();
  for (let offset = 0; offset < SEARCHED_MAX && found.size < max;) {
    const { jobs } = await admin<{ jobs: JobSummary[] }>("GET", path`job-queues/${queue}/jobs`, {
      params: { ...params, state, offset, max: PAGE_MAX },
      signal,
    });
    if (jobs.length === 0) return { jobs: [...found.values()], isPartial: false };
    for (const job of jobs) {
      const texts = [job.id, job.type, job.error];
      if (texts.some((text) => text?.toLowerCase().includes(wanted))) found.set(job.id, job);
    }
    offset += jobs.length;
  }
  // A whole id finds its job at any age.
  const exact = /^\.{0,2}$/.test(search) ? null : await readJob(search, params, signal);
  if (exact?.queue === queue && (state ?? exact.state) === exact.state) found.set(exact.id, exact);
  return { jobs: [...found.values()].slice(0, max), isPartial: true };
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
