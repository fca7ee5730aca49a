// The sections of the navigation, and the page that each URL shows.
import type { JSX } from "preact";
import type { Identity } from "./api/types";
import { HELP, type Help } from "./components/help";
import type { IconName } from "./components/icon";
import { AgentPage, AgentsPage } from "./pages/agents";
import { ClusterPage } from "./pages/cluster";
import { ConnectionPage, ConnectionsPage } from "./pages/connections";
import { DefinitionsPage } from "./pages/definitions";
import { ExchangePage, ExchangesPage } from "./pages/exchanges";
import { FlowPage } from "./pages/flow";
import { GroupPage } from "./pages/groups";
import { InspectorPage } from "./pages/inspector";
import { JobPage } from "./pages/job";
import { JobQueuePage, JobsPage } from "./pages/jobs";
import { OverviewPage } from "./pages/overview";
import { PoliciesPage, PolicyPage } from "./pages/policies";
import { ProblemsPage } from "./pages/problems";
import { QueuePage, QueuesPage } from "./pages/queues";
import { RoutePage, RoutesPage } from "./pages/routes";
import { SchedulePage } from "./pages/schedules";
import { SchemaPage, SchemasPage } from "./pages/schemas";
import { SessionsPage } from "./pages/sessions";
import { PatternPage, TopicPage, TopicsPage } from "./pages/topics";
import { UserPage, UsersPage } from "./pages/users";
import { WebhookPage, WebhooksPage } from "./pages/webhooks";
import { PlaygroundPage } from "./playground/page";

export interface Section {
  id: string;
  label: string;
  icon: IconName;
  /** Where the section's empty pages and errors link to. */
  help: Help;
  /** The heading that starts a group of sections. */
  group?: string;
  /** The default is the role `monitoring`. */
  isOpenTo?: (identity: Identity) => boolean;
  /** Pages by URL pattern. The segments that `*` matches become the arguments. */
  pages: Record<string, (a: string, b: string) => JSX.Element>;
}

const SECTIONS: Section[] = [
  {
    id: "overview",
    label: "Overview",
    icon: "overview",
    help: HELP.publishing,
    pages: { overview: () => <OverviewPage /> },
  },
  {
    id: "problems",
    label: "Problems",
    icon: "alert",
    help: HELP.problems,
    pages: { problems: () => <ProblemsPage /> },
  },
  { id: "flow", label: "Flow", icon: "flow", help: HELP.publishing, pages: { flow: () => <FlowPage /> } },
  {
    id: "playground",
    label: "Playground",
    icon: "playground",
    help: HELP.subscribing,
    isOpenTo: () => true,
    pages: { playground: () => <PlaygroundPage /> },
  },
  {
    id: "queues",
    label: "Queues",
    icon: "queue",
    help: HELP.queues,
    group: "Messaging",
    pages: {
      queues: () => <QueuesPage />,
      "queues/*": (name) => <QueuePage name={name} />,
      "queues/*/messages/*": (name, id) => <InspectorPage section="queues" name={name} id={id} />,
    },
  },
  {
    id: "topics",
    label: "Topics",
    icon: "topic",
    help: HELP.topics,
    pages: {
      topics: () => <TopicsPage />,
      "topics/*": (name) =>
        /[*#]|^\$presence\./.test(name) ? <PatternPage pattern={name} /> : <TopicPage name={name} />,
      "topics/*/groups/*": (topic, name) => <GroupPage topic={topic} name={name} />,
      "topics/*/messages/*": (name, id) => <InspectorPage section="topics" name={name} id={id} />,
    },
  },
  {
    id: "exchanges",
    label: "Exchanges",
    icon: "exchange",
    help: HELP.exchanges,
    pages: { exchanges: () => <ExchangesPage />, "exchanges/*": (name) => <ExchangePage name={name} /> },
  },
  {
    id: "routes",
    label: "Routes",
    icon: "route",
    help: HELP.routes,
    pages: { routes: () => <RoutesPage />, "routes/*": (name) => <RoutePage name={name} /> },
  },
  {
    id: "jobs",
    label: "Jobs",
    icon: "job",
    help: HELP.jobs,
    pages: {
      jobs: () => <JobsPage />,
      "jobs/*": (name) => <JobQueuePage name={name} />,
      "jobs/*/*": (queue, id) => <JobPage queue={queue} id={id} />,
      "schedules/*": (name) => <SchedulePage name={name} />,
    },
  },
  {
    id: "connections",
    label: "Connections",
    icon: "connection",
    help: HELP.connections,
    group: "Clients",
    pages: { connections: () => <ConnectionsPage />, "connections/*": (id) => <ConnectionPage id={id} /> },
  },
  {
    id: "sessions",
    label: "Sessions",
    icon: "session",
    help: HELP.sessions,
    pages: { sessions: () => <SessionsPage /> },
  },
  {
    id: "webhooks",
    label: "Webhooks",
    icon: "webhook",
    help: HELP.webhooks,
    pages: { webhooks: () => <WebhooksPage />, "webhooks/*": (id) => <WebhookPage id={id} /> },
  },
  {
    id: "agents",
    label: "Agents",
    icon: "agent",
    help: HELP.agents,
    pages: { agents: () => <AgentsPage />, "agents/*": (name) => <AgentPage name={name} /> },
  },
  {
    id: "cluster",
    label: "Cluster",
    icon: "node",
    help: HELP.cluster,
    group: "Administration",
    pages: { cluster: () => <ClusterPage /> },
  },
  {
    id: "policies",
    label: "Policies",
    icon: "policy",
    help: HELP.policies,
    pages: {
      policies: () => <PoliciesPage />,
      "policies/*": (name) => <PolicyPage kind="policies" name={name} />,
      "operator-policies/*": (name) => <PolicyPage kind="operator-policies" name={name} />,
    },
  },
  {
    id: "schemas",
    label: "Schemas",
    icon: "schema",
    help: HELP.schemas,
    pages: { schemas: () => <SchemasPage />, "schemas/*": (name) => <SchemaPage name={name} /> },
  },
  {
    id: "users",
    label: "Users",
    icon: "user",
    help: HELP.users,
    isOpenTo: (identity) => identity.may_administer,
    pages: { users: () => <UsersPage />, "users/*": (name) => <UserPage name={name} /> },
  },
  {
    id: "definitions",
    label: "Definitions",
    icon: "file",
    help: HELP.definitions,
    isOpenTo: (identity) => identity.may_administer,
    pages: { definitions: () => <DefinitionsPage /> },
  },
];

export function sectionsFor(identity: Identity): Section[] {
  return SECTIONS.filter(({ isOpenTo }) => isOpenTo?.(identity) ?? identity.may_monitor);
}

/** Returns the page at `segments` and its section, if there is one. */
export function findPage(segments: string[]): { section: Section; page: JSX.Element } | undefined {
  for (const section of SECTIONS) {
    for (const [pattern, render] of Object.entries(section.pages)) {
      const parts = pattern.split("/");
      if (parts.length !== segments.length) continue;
      if (!parts.every((part, index) => part === "*" || part === segments[index])) continue;
      const [a = "", b = ""] = segments.filter((_, index) => parts[index] === "*");
      return { section, page: render(a, b) };
    }
  }
  return undefined;
}
