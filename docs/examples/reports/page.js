// The page: signs in, requests reports and shows their progress.
/* global document, location */

/** @type {(id: string) => HTMLElement} */
const $ = (id) => document.getElementById(id);
/** Each tab has its own session, so two tabs can be two users. @type {{id: string, user: string, broker: string} | null} */
const session = JSON.parse(sessionStorage.getItem("session"));
/** The row of each report. @type {Map<string, HTMLElement>} */
const rows = new Map();

/** @type {(path: string, body?: string) => Promise<string>} */
async function post(path, body = "") {
  const response = await fetch(path, { method: "POST", headers: { "x-session": session?.id ?? "" }, body });
  if (response.status === 401) signOut();
  if (!response.ok) throw new Error(await response.text());
  return response.text();
}

function signOut() {
  sessionStorage.clear();
  location.reload();
}

/** @type {(form: HTMLFormElement, submit: (value: string) => Promise<unknown>) => void} */
function showForm(form, submit) {
  form.hidden = false;
  form.onsubmit = async (event) => {
    event.preventDefault();
    try {
      await submit(form.querySelector("input").value);
      form.reset();
      $("error").textContent = "";
    } catch (error) {
      $("error").textContent = error.message;
    }
  };
}

/** @type {(event: {data: {id: string, title: string, percent?: number}}) => void} */
function show({ data: { id, title, percent = 0 } }) {
  if (!rows.has(id)) {
    rows.set(id, $("row").content.firstElementChild.cloneNode(true));
    $("reports").prepend(rows.get(id));
  }
  const [name, status, progress] = rows.get(id).children;
  name.textContent = progress.ariaLabel = title;
  status.textContent = { 0: "Queued", 100: "Done" }[percent] ?? `${percent}%`;
  progress.value = percent;
}

if (session) {
  $("user").textContent = session.user;
  $("account").hidden = false;
  $("sign-out").onclick = signOut;
  showForm($("request"), (title) => post("/api/reports", title));

  const { Client } = await import(`${session.broker}/v1/client.js`);
  const client = new Client({
    token: () => post("/api/token"),
    onState: (state) => ($("state").textContent = state),
  });
  client.subscribe(`users.${session.user}.reports`, show, { from: { last: 100 } });
} else {
  showForm($("sign-in"), async (name) => {
    sessionStorage.setItem("session", await post("/api/login", name.trim().toLowerCase()));
    location.reload();
  });
}
