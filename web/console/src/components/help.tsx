// Links from the console to the manual. tests/tidy checks that each page and heading exists.
import { createContext, type JSX } from "preact";
import { useContext } from "preact/hooks";

/** A subject, and the page or heading that covers it. */
export type Help = readonly [subject: string, page: string];

export const HELP = {
  agents: ["A2A agents", "docs/protocols/a2a.md"],
  alarms: ["Alarms", "docs/operations/monitoring.md#alarms"],
  cluster: ["Clustering", "docs/operations/cluster.md"],
  connections: ["Connecting clients", "docs/README.md#connect-existing-clients"],
  console: ["Web console", "docs/operations/console.md"],
  definitions: ["Definitions", "docs/operations/definitions.md"],
  engines: ["Kafka and RocketMQ", "docs/operations/engines.md"],
  exchanges: ["Exchanges and bindings", "docs/guides/concepts.md#routes-exchanges-and-bindings"],
  groups: ["Consumer groups", "docs/guides/concepts.md#consumer-groups"],
  jobs: ["Jobs", "docs/guides/jobs.md"],
  login: ["Logging in", "docs/operations/console.md#logging-in"],
  monitoring: ["Monitoring", "docs/operations/monitoring.md"],
  permissions: ["Permissions", "docs/operations/permissions.md"],
  policies: ["Policies", "docs/operations/policies.md"],
  problems: ["Messages do not arrive", "docs/operations/missing-messages.md"],
  publishing: ["Publishing over HTTP", "docs/protocols/cloudevents.md"],
  queues: ["Work queues", "docs/guides/work-queues.md"],
  retained: ["Retained messages", "docs/protocols/mqtt.md#retained-messages"],
  routes: ["Routes", "docs/guides/routes.md"],
  schedules: ["Schedules", "docs/guides/jobs.md#schedules"],
  schemas: ["Schemas", "docs/guides/schemas.md"],
  scopes: ["Scopes", "docs/operations/permissions.md#scopes"],
  sessions: ["MQTT sessions", "docs/protocols/mqtt.md#sessions"],
  subscribing: ["Subscribing over HTTP", "docs/protocols/subscriptions.md"],
  topics: ["Topics", "docs/guides/concepts.md#topics"],
  troubleshooting: ["Troubleshooting", "docs/operations/troubleshooting.md"],
  users: ["Users and tokens", "docs/operations/security.md#users-and-tokens"],
  webhooks: ["Webhooks", "docs/guides/webhooks.md"],
} as const satisfies Record<string, Help>;

/** The URL is relative to the console, so it keeps a proxy's path prefix. */
export const MANUAL_URL = "console/manual/";

/** The help for the console's current section. */
export const SectionHelp = createContext<Help | undefined>(undefined);

/** Opens `help`, or else the section's help, in a new tab, so that a half-filled form is not lost. */
export function HelpLink({ help }: { help?: Help }): JSX.Element | null {
  const ofSection = useContext(SectionHelp);
  const shown = help ?? ofSection;
  if (!shown) return null;
  const [subject, page] = shown;
  return (
    <a class="inline help" href={`${MANUAL_URL}#/${page.replace("#", "?section=")}`} target="_blank">
      Manual: {subject}
    </a>
  );
}
