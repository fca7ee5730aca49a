// The login form, for a password or a token.
import type { JSX, TargetedEvent } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { ApiError, logIn } from "../api/client";
import { basic } from "../api/session";
import { type Field, Fields, Values } from "../components/form";
import { HELP, HelpLink } from "../components/help";
import { Brand } from "../components/icon";
import { ReportForLogin } from "../components/import-report";
import { errorText } from "../lib/format";

const PASSWORD_FIELDS: Field[] = [
  { name: "user", label: "User name", required: true, autocomplete: "username" },
  { name: "password", label: "Password", type: "password", required: true, autocomplete: "current-password" },
];
const TOKEN_FIELDS: Field[] = [
  { name: "token", label: "Token", type: "password", required: true, autocomplete: "off" },
];

function headerOf(values: Values, usesToken: boolean): string {
  if (!usesToken) return basic(values.text("user"), values.text("password"));
  const token = values.text("token").trim();
  if (!/^[ -~]+$/.test(token)) throw new Error("A token has only printable ASCII characters.");
  return `Bearer ${token}`;
}

export function Login({ reason }: { reason?: string }): JSX.Element {
  const [usesToken, setUsesToken] = useState(false);
  const [error, setError] = useState(reason);
  const [isBusy, setBusy] = useState(false);
  const form = useRef<HTMLFormElement>(null);
  useLayoutEffect(() => {
    document.title = "Log in · framegate";
    form.current?.querySelector("input")?.focus();
  }, [usesToken]);

  const onSubmit = async (event: TargetedEvent<HTMLFormElement>) => {
    event.preventDefault();
    if (isBusy) return;
    setBusy(true);
    try {
      await logIn(headerOf(new Values(event.currentTarget), usesToken));
    } catch (failure) {
      const refusal = usesToken ? "The token is not valid." : "The user name or password is wrong.";
      setError(failure instanceof ApiError && failure.status === 401 ? refusal : errorText(failure));
      setBusy(false);
    }
  };
  const switchMethod = () => {
    setUsesToken(!usesToken);
    setError(undefined);
  };

  return (
    <main class="login">
      <h1>
        <Brand />
      </h1>
      <form ref={form} class="card stack" method="post" onSubmit={onSubmit}>
        <h2>Log in to the console</h2>
        <Fields fields={usesToken ? TOKEN_FIELDS : PASSWORD_FIELDS} />
        {error && (
          <p class="notice bad" role="alert">
            {error}
          </p>
        )}
        <button class="primary" aria-disabled={isBusy}>
          Log in
        </button>
        <button type="button" class="quiet" onClick={switchMethod}>
          Use a {usesToken ? "password" : "token"} instead
        </button>
      </form>
      <ReportForLogin />
      <HelpLink help={HELP.login} />
    </main>
  );
}
