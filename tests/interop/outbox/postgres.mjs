// A PostgreSQL server of its own, which listens only on a Unix socket in its folder.
import { execFileSync, spawn } from "node:child_process";
import fs from "node:fs";
import pg from "pg";
import { eventually } from "./harness.mjs";

const VERSIONS = "/usr/lib/postgresql";

/** Starts the server. Returns the shell commands that select it, and a function that opens a connection. */
export async function startPostgres(home) {
  const version = fs.readdirSync(VERSIONS).findLast((name) => fs.existsSync(`${VERSIONS}/${name}/bin/initdb`));
  const bin = `${VERSIONS}/${version}/bin`;
  const folder = `${home}/postgres`;
  fs.mkdirSync(folder);
  const options = { cwd: folder, stdio: ["ignore", "ignore", fs.openSync(`${home}/postgres.log`, "a")] };
  // PostgreSQL refuses to run as root.
  if (process.getuid() === 0) {
    [options.uid, options.gid] = ["-u", "-g"].map((flag) => Number(execFileSync("id", [flag, "nobody"])));
    fs.chmodSync(home, 0o711);
    fs.chownSync(folder, options.uid, options.gid);
  }
  execFileSync(`${bin}/initdb`, ["--username=app", "--auth=trust", "--no-sync", "--no-locale", "--encoding=UTF8", "data"], options);
  const server = spawn(`${bin}/postgres`, ["-D", "data", "-k", folder, "-h", "", "-p", "5432"], options);
  process.on("exit", (code) => {
    server.kill("SIGQUIT");
    if (code !== 0) console.log(fs.readFileSync(`${home}/postgres.log`, "utf8").slice(-1000));
  });
  const connect = () =>
    eventually(async () => {
      const client = new pg.Client({ host: folder, port: 5432, user: "app", database: "postgres" });
      await client.connect();
      return client;
    });
  return { connect, prelude: `export PGHOST=${folder} PGPORT=5432 PGUSER=app PGDATABASE=postgres\n` };
}
