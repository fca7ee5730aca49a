// The types of the admin API. Those that its schemas do not describe are written here.
import type { JobSummary, Queue, User } from "./generated";

export type * from "./generated";

export type WithPolicy = Pick<Queue, "policy" | "operator_policy" | "effective_policy">;

/** What users, tokens and vhosts have in common. */
export type Entry = Pick<User, "name" | "tags" | "source">;

export type JobState = JobSummary["state"];

export const JOB_STATES = [
  "waiting",
  "prioritized",
  "delayed",
  "dependent",
  "active",
  "completed",
  "failed",
] as const satisfies JobState[];

export interface Engine {
  name: string;
  kind: string;
  available: boolean;
  error: string | null;
  outbound_messages: number;
  partitions: {
    lag: number | null;
    paused: string | null;
    read_per_second: number;
    sent_per_second: number;
  }[];
}

export interface WebhookAttempt {
  id: string;
  eventId: string;
  ref: string;
  time: string;
  outcome: string;
  status?: number;
  error?: string;
}

export interface WebhookDeadLetter {
  ref: string;
  time: string;
  reason: string;
  attempts: number;
  event?: { id: string; type: string; framegatetopic?: string };
}

export interface WebhookDeadLetters {
  deadLetters: WebhookDeadLetter[];
}

/** The members of a webhook's definition that the console can change. */
export interface WebhookDefinition {
  sink: string;
  types?: string[];
  attemptTopic?: string;
  maxInflight?: number;
}
