// The agents of the A2A gateway, and their tasks.
import type { JSX } from "preact";
import { useRow } from "../api/resource";
import type { Agent, AgentTask } from "../api/types";
import { Card, DetailPage, Facts, Page, Status, Tabs, useTab } from "../components/layout";
import { Link } from "../components/links";
import { type Column, List, type ListProps, numeric, SubList } from "../components/table";
import { count, time } from "../lib/format";
import { href } from "../lib/router";

const state = (agent: Agent) => <Status state={agent.live ? "live" : "offline"} />;

const COLUMNS: Column<Agent>[] = [
  { title: "Name", kind: "name", sort: "name", cell: ({ name }) => <Link to={["agents", name]} /> },
  { title: "State", sort: "live", cell: state },
  { title: "Transport", sort: "way", secondary: true, cell: ({ way }) => way },
  { title: "Owner", kind: "text", sort: "owner", secondary: true, cell: ({ owner }) => owner },
  { title: "Registered", sort: "changed", secondary: true, cell: ({ changed }) => time(changed) },
  numeric("Open tasks", "open"),
];

const TASK_LIST: ListProps<AgentTask> = {
  label: "Tasks",
  path: "agent-tasks",
  member: "tasks",
  defaultSort: "-changed",
  rowKey: ({ id }) => id,
  columns: [
    { title: "Task", kind: "name", cell: ({ id }) => <code>{id}</code> },
    {
      title: "Agent",
      kind: "text",
      sort: "agent",
      secondary: true,
      cell: ({ agent }) => <Link to={["agents", agent]} />,
    },
    { title: "User", kind: "text", sort: "user", secondary: true, cell: ({ user }) => user },
    { title: "State", sort: "state", cell: (task) => <Status state={task.state} /> },
    numeric("Messages", "messages", { secondary: true }),
    numeric("Events", "events", { secondary: true }),
    { title: "Changed", sort: "changed", secondary: true, cell: ({ changed }) => time(changed) },
  ],
};

const TABS = { agents: "Agents", tasks: "Tasks" };

export function AgentsPage(): JSX.Element {
  return (
    <Page title="Agents">
      <Tabs tabs={TABS} />
      {useTab(TABS) === "tasks" ? (
        <List key="tasks" {...TASK_LIST} />
      ) : (
        <List
          label="Agents"
          path="agents"
          defaultSort="name"
          columns={COLUMNS}
          rowKey={({ name }) => name}
          emptyHint="An agent appears when it registers its card with the A2A gateway."
        />
      )}
    </Page>
  );
}

export function AgentPage({ name }: { name: string }): JSX.Element {
  const resource = useRow<Agent>("agents", "name", name);
  return (
    <DetailPage title={name} parents={[["Agents", href(["agents"])]]} resource={resource} badges={state}>
      {(agent) => (
        <>
          <Card title="Details">
            <Facts
              items={[
                ["Transport", agent.way],
                ["Owner", agent.owner],
                ["Registered", time(agent.changed)],
                ["Open tasks", count(agent.open)],
              ]}
            />
          </Card>
          <Card title="Tasks">
            <SubList {...TASK_LIST} params={{ agent: name }} />
          </Card>
        </>
      )}
    </DetailPage>
  );
}
