// Searches jobs, and retries those that match.
import { admin, ApiError, path } from "./client";
import { tagOf, type Tags } from "./seen";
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
  tags: Tags;
  /** Whether the search stopped at `FOUND_MAX` jobs. */
  isPartial: boolean;
}

/** Finds jobs by a part of their id, name, last error or data, newest first. */
export async function findJobs({ queue, state, search }: JobQuery, signal?: AbortSignal): Promise<Found> {
  const params = { vhost: vhost(), state, search, etags: true };
  // New jobs shift the pages, so a job can be listed twice.
  const found = new Map<string, JobSummary>();
  const tags: Tags = {};
  let offset: number | undefined = 0;
  while (offset !== undefined && found.size < FOUND_MAX) {
    const page: { jobs: JobSummary[]; etags: Tags; next_offset?: number } = await admin(
      "GET",
      path`job-queues/${queue}/jobs`,
      { params: { ...params, offset, max: FOUND_MAX - found.size }, signal },
    );
    for (const job of page.jobs) found.set(job.id, job);
    Object.assign(tags, page.etags);
    offset = page.next_offset;
  }
  return { jobs: [...found.values()], tags, isPartial: offset !== undefined };
}

/** Retries those of the jobs that are still failed, oldest first. Stops at the first error. */
export async function retryFailed({ jobs, tags }: Found): Promise<{ retried: number; error?: unknown }> {
  const [remaining, params] = [[...jobs], { vhost: vhost() }];
  const outcome: { retried: number; error?: unknown } = { retried: 0 };
  const work = async () => {
    for (let job = remaining.pop(); job && !outcome.error; job = remaining.pop()) {
      const headers = { "if-match": tagOf(path`jobs/${job.id}`, {}, [tags]) ?? "" };
      try {
        await admin("POST", path`jobs/${job.id}/retry`, { params, headers });
        outcome.retried += 1;
      } catch (error) {
        // Somebody else has retried or deleted the job.
        if (!(error instanceof ApiError && error.status === 412)) throw error;
      }
    }
  };
  await Promise.all(
    Array.from({ length: PARALLEL_RETRIES }, () => work().catch((error) => (outcome.error ??= error))),
  );
  return outcome;
}
