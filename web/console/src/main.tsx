// The entry point: checks the login, then shows the login form or the console.
import { type JSX, render } from "preact";
import { useEffect } from "preact/hooks";
import { ApiError, logIn } from "./api/client";
import { authorization, endSession, session } from "./api/session";
import { Brand } from "./components/icon";
import { Failure, Loading } from "./components/states";
import { useStore } from "./lib/store";
import { Login } from "./pages/login";
import { Shell } from "./shell";

const RETRY_MS = 3000;

/** Tries the stored credentials, or anonymous access if there are none. */
async function resume(): Promise<void> {
  try {
    await logIn(authorization());
  } catch (error) {
    if (error instanceof ApiError && error.status === 401) endSession();
    else if (session.value.state === "checking") session.set({ state: "checking", error });
  }
}

function App(): JSX.Element {
  const current = useStore(session);
  useEffect(() => {
    if (current.state !== "checking") return;
    const timer = setTimeout(resume, current.error ? RETRY_MS : 0);
    return () => clearTimeout(timer);
  }, [current]);

  if (current.state === "in") return <Shell />;
  if (current.state === "out") return <Login reason={current.reason} />;
  return (
    <main class="login">
      <h1>
        <Brand />
      </h1>
      <div class="card">{current.error ? <Failure error={current.error} retry={resume} /> : <Loading />}</div>
    </main>
  );
}

const root = document.getElementById("app");
if (root) render(<App />, root);
