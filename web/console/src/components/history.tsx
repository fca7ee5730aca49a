// The pair of charts that shows message rates and backlog.
import type { JSX } from "preact";
import type { Resource } from "../api/resource";
import type { History } from "../api/types";
import { HELP } from "./help";
import { count, rate } from "../lib/format";
import { setParams, useLocation } from "../lib/router";
import { Chart, type Series } from "./chart";
import { Card } from "./layout";
import { Empty, Loaded } from "./states";

const RANGES = [
  [5, "5 min"],
  [15, "15 min"],
  [60, "1 h"],
] as const;

type Key = Exclude<keyof History, "interval_ms" | "protocols" | "time_ms">;
type Labels = Partial<Record<Key, string>>;

interface Props {
  history: Resource<History>;
  rates?: Labels;
  backlog?: Labels;
  backlogTitle?: string;
  hidesBacklog?: boolean;
}

export function HistoryCharts(props: Props): JSX.Element {
  const {
    history,
    rates = { published: "Published", delivered: "Delivered", acked: "Acked", redelivered: "Redelivered" },
    backlog = { ready: "Ready", unacked: "Unacked" },
    backlogTitle = "Backlog",
  } = props;
  const wanted = Number(useLocation().query.get("minutes"));
  const [minutes] = RANGES.find(([value]) => value === wanted) ?? RANGES[0];

  const chart = (label: string, labels: Labels, format: typeof rate) => (
    <Loaded resource={history}>
      {(data) => {
        if (data.time_ms.length === 0) {
          return (
            <Empty title="No samples yet" help={HELP.monitoring}>
              The first one arrives within a few seconds.
            </Empty>
          );
        }
        const series = Object.entries(labels).map(([key, name]): Series => ({
          label: name,
          values: data[key as Key],
        }));
        return <Chart {...{ label, series, format }} timesMs={data.time_ms} spanMs={minutes * 60_000} />;
      }}
    </Loaded>
  );
  const ranges = (
    <div class="segmented" role="group" aria-label="Time range of the charts">
      {RANGES.map(([value, label]) => (
        <button
          key={value}
          type="button"
          aria-pressed={value === minutes}
          onClick={() => setParams({ minutes: value })}
        >
          {label}
        </button>
      ))}
    </div>
  );
  return (
    <div class="columns">
      <Card title="Message rates" actions={ranges}>
        {chart("message rates", rates, rate)}
      </Card>
      {!props.hidesBacklog && (
        <Card title={backlogTitle}>{chart(backlogTitle.toLowerCase(), backlog, count)}</Card>
      )}
    </div>
  );
}
