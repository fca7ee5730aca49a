// Exports and imports definitions in RabbitMQ's format.
import type { JSX } from "preact";
import { useEffect, useState } from "preact/hooks";
import { admin, reloadIdentity, send } from "../api/client";
import { endSession, session, vhost } from "../api/session";
import { type Action, ActionButton } from "../components/action";
import { HelpLink } from "../components/help";
import { ImportReport, type Report, reportForLogin } from "../components/import-report";
import { Card, Page, Tabs, useTab } from "../components/layout";
import { Loading } from "../components/states";
import { errorText } from "../lib/format";

/** A vhost, or `null` for the whole server. */
type Scope = string | null;

const LOGIN_CHECK_MS = 5000;

const describe = (scope: Scope): string => (scope === null ? "the whole server" : `vhost “${scope}”`);

function exporting(scope: Scope, secrets: boolean): Action {
  return {
    label: secrets ? "Export with secrets" : "Export",
    async run() {
      // The file is not parsed, because JavaScript would round its 64-bit integers.
      const response = await send("GET", "admin/v1/definitions", { params: { vhost: scope, secrets } });
      const link = document.createElement("a");
      link.href = URL.createObjectURL(await response.blob());
      link.download = "definitions.json";
      link.click();
      URL.revokeObjectURL(link.href);
      return `Exported the definitions of ${describe(scope)} ${secrets ? "with" : "without"} secrets.`;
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

/** An import may end the login, as the first user of a server does. The login page then shows the outcome. */
async function importFile(file: File, scope: Scope): Promise<Report> {
  const report = await upload(file, scope, false).catch((error: unknown) => {
    if (session.value.state === "out") endSession(errorText(error));
    throw error;
  });
  await reloadIdentity(AbortSignal.timeout(LOGIN_CHECK_MS)).catch(() => {});
  if (session.value.state === "out") reportForLogin.set(report);
  return report;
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

  // The dialog keeps the action that opened it, so it never imports a list that arrived later.
  const importing: Action = {
    label: "Import",
    tone: "primary",
    title: `Import “${file.name}” into ${describe(scope)}?`,
    description: "This makes the listed changes. A lower limit or retention removes messages at once.",
    async run() {
      const current = await upload(file, scope, true);
      if (JSON.stringify(current.changes) !== JSON.stringify(report?.changes)) {
        setReport(current);
        throw new Error("Nothing was done: the server has changed since the preview. Check the new list, and start again.");
      }
      setReport(await importFile(file, scope));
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
      <ImportReport report={report} />
      <div class="row">{report.dry_run && <ActionButton action={importing} />}</div>
    </>
  );
}

function Import({ scope }: { scope: Scope }): JSX.Element {
  const [file, setFile] = useState<File | undefined>();
  return (
    <div class="card-body stack">
      <p class="muted">
        The changes are listed first. An import creates and updates objects, and deletes none.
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
              ? "Users, tokens, permissions and vhosts, with everything that is configured in them."
              : `Everything that is configured in ${describe(scope)}.`}{" "}
            To create users, tokens, webhooks, schedules and relays on another server, export their secrets too, and keep
            the file private. Only a backup has messages.
          </p>
          <div class="row">
            <ActionButton action={exporting(scope, false)} />
            <ActionButton action={exporting(scope, true)} />
          </div>
        </div>
      </Card>
      <Card title="Import">
        <Import key={scope} scope={scope} />
      </Card>
    </Page>
  );
}
