// Jobs and their schedules. Durations are in milliseconds. The server refuses an unknown option of a job or schedule.
import { FramegateError, invalid } from "./error.js";
import { type Call, type Http, TIMEOUT_MS } from "./http.js";
import { stringify } from "./json.js";
import { unknownOptions } from "./options.js";
import { checkRange } from "./timers.js";
import type { Need } from "./tokens.js";
import { checkName, JSON_KIND, kindOf, randomId } from "./values.js";

/** The longest wait of one request, which is below the timeouts of usual proxies. */
const POLL_WAIT_S = 25;
/** The server waits for whole seconds, and its response needs time to arrive. */
const WAIT_GRACE_MS = 2000;

/** The options that a job shares with the jobs of a schedule. */
export interface JobTemplate {
  /** The `type` of the event that a worker receives. */
  name?: string;
  /** Jobs with a higher priority run first. */
  priority?: number;
  /** The largest number of times that the job runs. Default 3. */
  attempts?: number;
  /** The base delay before a retry, which grows with each attempt. Default 1,000. */
  backoff?: number;
  /** How long an attempt may run. */
  timeout?: number;
  removeOnComplete?: boolean;
  removeOnFail?: boolean;
}

export interface JobOptions extends JobTemplate {
  /** An id that no unfinished job of the vhost has. By default, the server generates one. */
  id?: string;
  delay?: number;
  /** When the job runs, instead of `delay`. */
  runAt?: Date | string;
  /** Workers take jobs from each group in turn. */
  groupId?: string;
}

export interface Idempotent {
  /** Makes a repeated call within ten minutes add nothing. The client's own retries never need it. */
  idempotencyKey?: string;
}

export type JobState = "waiting" | "prioritized" | "delayed" | "dependent" | "active" | "completed" | "failed";

/** A job. Times are in RFC 3339. */
export interface Job<T = unknown, R = unknown> {
  id: string;
  queue: string;
  name?: string;
  state: JobState;
  data?: T;
  data_base64?: string;
  result?: R;
  result_base64?: string;
  /** The error of the last failed attempt. */
  error?: string;
  priority: number;
  attempts: number;
  failedAttempts: number;
  progress?: number;
  createdAt: string;
  runAt: string;
  startedAt?: string;
  finishedAt?: string;
}

export type ScheduleOptions = ({ cron: string; timezone?: string } | { every: number }) & {
  queue: string;
  job?: JobTemplate & { data?: unknown };
  /** Deletes the schedule after this many runs. */
  maxRuns?: number;
  /** Adds a job even if the previous one has not finished. */
  overlap?: boolean;
  /** Adds one job for the runs that were due while the server was down. */
  catchUp?: boolean;
};

export interface Schedule {
  name: string;
  queue: string;
  cron?: string;
  timezone?: string;
  every?: number;
  nextRunAt: string;
  runs: number;
  maxRuns?: number;
}

export class Jobs {
  readonly #http: () => Http;

  /** @internal */
  constructor(http: () => Http) {
    this.#http = http;
  }

  /** Adds a job, and resolves once it is durable. Retries are deduplicated. */
  async add(
    queue: string,
    data?: unknown,
    { idempotencyKey, ...options }: JobOptions & Idempotent = {},
  ): Promise<{ id: string; duplicate: boolean }> {
    return this.#add(queue, checkData({ ...options, data }), idempotencyKey);
  }

  /** Adds all of the jobs or none. */
  async addMany(
    queue: string,
    jobs: (JobOptions & { data?: unknown })[],
    options: Idempotent = {},
  ): Promise<{ ids: string[]; duplicate: boolean }> {
    this.#http().reportWarnings({ warnings: unknownOptions("addMany", options) });
    return this.#add(queue, jobs.map(checkData), options.idempotencyKey);
  }

  #add<T>(queue: string, body: object, key = randomId()): Promise<T> {
    const path = `queues/${encodeURIComponent(checkName(queue))}/jobs`;
    return send(this.#http(), { queue }, { path, headers: { "idempotency-key": key } }, body);
  }

  async get<T = unknown, R = unknown>(id: string): Promise<Job<T, R>> {
    return send(this.#http(), {}, { path: jobPath(id) });
  }

  /** Resolves with the job's result. Rejects with the code `job_failed`, or with `timeout`, by default after 30 s. */
  async wait<R = unknown>(id: string, options: { timeout?: number } = {}): Promise<R> {
    // All requests of one wait use the same login.
    const http = this.#http();
    http.reportWarnings({ warnings: unknownOptions("wait", options) });
    let leftMs = checkRange("timeout", options.timeout ?? TIMEOUT_MS, 1, 86_400_000);
    const deadline = Date.now() + leftMs;
    for (;;) {
      const wait = Math.min(Math.ceil(leftMs / 1000), POLL_WAIT_S);
      const call = { path: jobPath(id), query: { wait }, waitMs: wait * 1000, timeoutMs: leftMs + WAIT_GRACE_MS };
      const { state, result, error } = await send<Job<unknown, R>>(http, {}, call);
      if (state === "completed") return result as R;
      if (state === "failed") throw new FramegateError("job_failed", error ?? `job "${id}" has failed`);
      leftMs = deadline - Date.now();
      if (leftMs <= 0) throw new FramegateError("timeout", `job "${id}" is still ${state}`, { retryable: true });
    }
  }

  /** Changes when a job runs. Rejects with the code `wrong_state` if it is running or has finished. */
  async reschedule(id: string, due: { delay: number } | { runAt: Date | string }): Promise<void> {
    await send(this.#http(), {}, { path: jobPath(id), method: "PATCH" }, due);
  }

  /** Removes a job. Rejects with the code `wrong_state` if it is running or has finished. */
  async cancel(id: string): Promise<void> {
    await send(this.#http(), {}, { path: jobPath(id), method: "DELETE" });
  }
}

export class Schedules {
  readonly #http: () => Http;

  /** @internal */
  constructor(http: () => Http) {
    this.#http = http;
  }

  /** Creates or replaces a schedule. */
  async set(name: string, options: ScheduleOptions): Promise<Schedule> {
    checkData(options.job);
    return send(this.#http(), { queue: options.queue }, { path: schedulePath(name), method: "PUT" }, options);
  }

  /** Lists the schedules of one queue, or of all that the client may read. */
  async list(queue?: string): Promise<Schedule[]> {
    const call = { path: "schedules", query: { queue } };
    return (await send<{ schedules: Schedule[] }>(this.#http(), { queue }, call)).schedules;
  }

  /** Deletes a schedule. The jobs that it has added remain. */
  async delete(name: string): Promise<void> {
    await send(this.#http(), {}, { path: schedulePath(name), method: "DELETE" });
  }
}

const jobPath = (id: string): string => `jobs/${encodeURIComponent(checkName(id, "a job's id"))}`;
const schedulePath = (name: string): string => `schedules/${encodeURIComponent(checkName(name, "a schedule's name"))}`;

function checkData<T extends { data?: unknown } | undefined>(job: T): T {
  const kind = kindOf(job?.data);
  if (!JSON_KIND.test(kind)) throw invalid("data", kind, "JSON");
  return job;
}

async function send<T>(http: Http, need: Need, call: Call, body?: object): Promise<T> {
  const content = body && { body: stringify(body), headers: { ...call.headers, "content-type": "application/json" } };
  return (await http.call<T>(need, { ...call, ...content }))[0];
}
