// The outcome of an import of definitions, or of its dry run.
import type { JSX } from "preact";
import { useEffect } from "preact/hooks";
import { count } from "../lib/format";
import { Store, useStore } from "../lib/store";
import { type Fact, Facts } from "./layout";

interface Change {
  action: "create" | "update";
  kind: string;
  name: string;
  vhost?: string;
  differences: { setting: string; from: string; to: string }[];
}

export interface Report {
  dry_run: boolean;
  counts: Record<string, number>;
  changes: Change[];
  warnings: string[];
}

function ChangeItem({ change }: { change: Change }): JSX.Element {
  return (
    <li>
      {change.action} {change.kind} <code>{change.name}</code>
      {change.vhost !== undefined && ` in vhost “${change.vhost}”`}
      {change.differences.map(({ setting, from, to }) => (
        <div key={setting} class="difference">
          {setting}: <code>{from}</code> → <code>{to}</code>
        </div>
      ))}
    </li>
  );
}

export function ImportReport({ report }: { report: Report }): JSX.Element {
  const counts = Object.entries(report.counts)
    .filter(([, entries]) => entries > 0)
    .map(([kind, entries]): Fact => [kind.replaceAll("_", " "), count(entries)]);
  // Updates come first, because they replace something.
  const changes = ["update", "create"].flatMap((action) =>
    report.changes.filter((change) => change.action === action),
  );
  return (
    <div class="report">
      <p role="status">
        {report.dry_run ? "The file is valid, and nothing has changed yet. It contains:" : "Imported:"}
      </p>
      <Facts items={counts} />
      {changes.length === 0 ? (
        <p>No differences from the server.</p>
      ) : (
        <ul class="changes" aria-label="Changes" tabIndex={0}>
          {changes.map((change, index) => (
            <ChangeItem key={index} change={change} />
          ))}
        </ul>
      )}
      {report.warnings.length > 0 && (
        <ul class="notice warn" aria-label="Warnings" tabIndex={0}>
          {report.warnings.map((warning, index) => (
            <li key={index}>{warning}</li>
          ))}
        </ul>
      )}
    </div>
  );
}

/** The report of an import that has ended the login. */
export const reportForLogin = new Store<Report | null>(null);

/** Shows that report until the next login. */
export function ReportForLogin(): JSX.Element | null {
  const report = useStore(reportForLogin);
  useEffect(() => () => reportForLogin.set(null), []);
  return (
    report && (
      <section class="card stack" aria-label="Import">
        <p>The definitions were imported. Log in as one of the server's users to continue.</p>
        <ImportReport report={report} />
      </section>
    )
  );
}
