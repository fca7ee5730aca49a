// Starts framegate and nginx on free ports, with the configurations in the documentation.
import { spawn } from "node:child_process";
import { once } from "node:events";
import fs from "node:fs";
import net from "node:net";
import { setTimeout as sleep } from "node:timers/promises";

// `home` stands for /etc/framegate and already holds the certificate.
export const [home, documentation] = process.argv.slice(2);
export const token = "test-token";
fs.writeFileSync(`${home}/admin.token`, token);

// Returns the first code block of a language in the section about nginx.
export function documented(language) {
  const section = fs.readFileSync(documentation, "utf8").split(/^#+ nginx$/m)[1];
  const block = section.split(`\`\`\`${language}\n`)[1].split("```")[0];
  return block.replaceAll("/etc/framegate", home);
}

async function start(name, command, args, readyFile) {
  const log = fs.openSync(`${home}/${name}.log`, "w");
  const child = spawn(command, args, { stdio: ["ignore", log, log] });
  process.on("exit", (code) => {
    child.kill("SIGKILL");
    if (code !== 0) console.log(`--- ${name} ---\n${fs.readFileSync(`${home}/${name}.log`, "utf8")}`);
  });
  const deadline = Date.now() + 30000;
  while (!fs.existsSync(readyFile)) {
    if (child.exitCode !== null || Date.now() > deadline) throw new Error(`${name} did not start`);
    await sleep(20);
  }
}

// Returns the addresses of the listeners by name.
export async function startFramegate(name, config) {
  const base = `${home}/${name}`;
  fs.writeFileSync(`${base}.toml`, config);
  const listeners = ["http", "amqp", "messagex", "bunqueue", "bunqueue-http", "eventmesh", "eventmesh-http"];
  await start(name, process.env.FRAMEGATE_BIN, [
    "--config", `${base}.toml`, "--data-dir", base, "--ports-file", `${base}.ports`,
    ...listeners.flatMap((listener) => ["--listen", `${listener}=127.0.0.1:0`]),
  ], `${base}.ports`);
  return JSON.parse(fs.readFileSync(`${base}.ports`, "utf8"));
}

// nginx cannot listen on port 0. A connection in TIME_WAIT keeps the system from giving the port to another process.
async function freePort() {
  const probe = net.createServer((connection) => connection.end()).listen(0, "127.0.0.1");
  await once(probe, "listening");
  const { port } = probe.address();
  await once(net.connect(port, "127.0.0.1").resume(), "close");
  await once(probe.close(), "close");
  return port;
}

// Returns the origin of the proxy.
export async function startNginx(upstreams) {
  const port = await freePort();
  const listeners = { 8080: "http", 6790: "bunqueue-http", 10105: "eventmesh-http" };
  const site = documented("nginx")
    .replace(/127\.0\.0\.1:(\d+)/g, (_, standard) => upstreams[listeners[standard]])
    .replace("listen 443", `listen 127.0.0.1:${port}`);
  const paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((kind) => `${kind}_temp_path ${home}/${kind};`);
  fs.writeFileSync(`${home}/nginx.conf`, `daemon off; master_process off; pid ${home}/nginx.pid; error_log stderr;
    events {}
    http { access_log off; ${paths.join(" ")}\n${site} }`);
  await start("nginx", "nginx", ["-e", "stderr", "-c", `${home}/nginx.conf`], `${home}/nginx.pid`);
  return `https://localhost:${port}`;
}
