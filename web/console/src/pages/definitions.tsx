// Exports and imports definitions in RabbitMQ's format.
import type { JSX } from "preact";
import { useEffect, useState } from "preact/hooks";
import { admin, send } from "../api/client";
import { vhost } from "../api/session";
import { type Action, ActionButton } from "../components/action";
import { HelpLink } from "../components/help";
import { Card, type Fact, Facts, Page, Tabs, useTab } from "../components/layout";
import { Loading } from "../components/states";
import { count, errorText } from "../lib/format";

/** A vhost, or `null` for the whole server. */
type Scope = string | null;

interface Report {
  dry_run: boolean;
  counts: Record<string, number>;
  warnings: string[];
}

const describe = (scope: Scope): string => (scope === null ? "the whole server" : `vhost “${scope}”`);

function exporting(scope: Scope): Action {
  return {
    label: "Export",
    async run() {
      // The file is not parsed, because JavaScript would round its 64-bit integers.
      const response = await send("GET", "admin/v1/definitions", { params: { vhost: scope } });
      const link = document.createElement("a");
      link.href = URL.createObjectURL(await response.blob());
      link.download = "definitions.json";
      link.click();
      URL.revokeObjectURL(link.href);
      return `Exported the definitions of ${describe(scope)}.`;
    },
  };
}

const upload = (file: File, scope: Scope, dry_run: boolean, signal?: AbortSignal): Promise<Report> =>
  admin("POST", "definitions", {
    params: { vhost: scope, dry_run },
    body: file,
    signal,
    showsWarnings: true,
  });

function Summary({ report }: { report: Report }): JSX.Element {
  const counts = Object.entries(report.counts)
    .filter(([, entries]) => entries > 0)
    .map(([kind, entries]): Fact => [kind.replaceAll("_", " "), count(entries)]);
  return (
    <div class="report">
      <p role="status">
        {report.dry_run ? "The file is valid, and nothing has changed yet. It contains:" : "Imported:"}
      </p>
      <Facts items={counts} />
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

/** Checks the file with a dry run, and then offers to import it. */
function Preview({ file, scope }: { file: File; scope: Scope }): JSX.Element {
  const [report, setReport] = useState<Report | null>(null);
  const [error, setError] = useState<unknown>(null);
  useEffect(() => {
    const pending = new AbortController();
    upload(file, scope, true, pending.signal).then(setReport, setError);
    return () => pending.abort();
  }, []);

  const importing: Action = {
    label: "Import",
    tone: "primary",
    title: `Import “${file.name}” into ${describe(scope)}?`,
    description: "This overwrites users, permissions, policies, schemas and limits of the same name.",
    async run() {
      setReport(await upload(file, scope, false));
      return `Imported “${file.name}”.`;
    },
  };
  if (error) {
    return (
      <p class="notice bad report" role="alert">
        <span>{errorText(error)}</span>
        <HelpLink />
      </p>
    );
  }
  if (!report) return <Loading />;
  return (
    <>
      <Summary report={report} />
      <div class="row">{report.dry_run && <ActionButton action={importing} />}</div>
    </>
  );
}

function Import({ scope }: { scope: Scope }): JSX.Element {
  const [file, setFile] = useState<File | undefined>();
  return (
    <div class="card-body stack">
      <p class="muted">
        The file is checked first. An import deletes nothing, and keeps existing queues and exchanges.
        {scope !== null && ` Every entry goes into ${describe(scope)}.`}
      </p>
      <input
        type="file"
        accept=".json,application/json"
        aria-label="Definitions file"
        // Choosing the same file again after correcting it must count as a change.
        onClick={(event) => {
          event.currentTarget.value = "";
          setFile(undefined);
        }}
        onChange={(event) => setFile(event.currentTarget.files?.[0])}
      />
      {file && <Preview key={file} file={file} scope={scope} />}
    </div>
  );
}

const TABS = { server: "Whole server", vhost: "This vhost" };

export function DefinitionsPage(): JSX.Element {
  const scope = useTab(TABS) === "vhost" ? vhost() : null;
  return (
    <Page title="Definitions" description="The server's configuration as a JSON file in RabbitMQ's format.">
      <Tabs tabs={TABS} />
      <Card title="Export">
        <div class="card-body stack">
          <p class="muted">
            {scope === null
              ? "Users, vhosts, permissions, policies, schemas, limits, exchanges, queues and bindings. The file contains password hashes, so keep it secret."
              : `The policies, schemas, limits, exchanges, queues and bindings of ${describe(scope)}.`}{" "}
            Only a backup has messages, tokens, routes and consumer groups.
          </p>
          <div class="row">
            <ActionButton action={exporting(scope)} />
          </div>
        </div>
      </Card>
      <Card title="Import">
        <Import key={scope} scope={scope} />
      </Card>
    </Page>
  );
}
