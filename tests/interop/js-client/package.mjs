// The bundle, and the package that `npm pack` makes of it.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import fs from "node:fs";
import { promisify } from "node:util";
import { gzipSync } from "node:zlib";
import { check } from "./harness.mjs";

const GZIPPED_BYTES_MAX = 8000;

async function run(cwd, program, ...args) {
  try {
    return (await promisify(execFile)(program, args, { cwd, timeout: 300_000 })).stdout;
  } catch (error) {
    throw new Error(`${error.message}\n${error.stdout}`, { cause: error });
  }
}

/** Packs the client, installs it in a new project, and returns its exports. */
export async function installPackage(home, root) {
  const project = `${home}/project`;
  fs.mkdirSync(project);
  await run(`${root}/web/client`, "npm", "pack", "--silent", "--pack-destination", project);
  const [tarball] = fs.readdirSync(project);
  fs.writeFileSync(`${project}/package.json`, '{"type": "module", "private": true}');
  await run(project, "npm", "install", "--offline", "--no-audit", "--no-fund", `./${tarball}`);
  fs.writeFileSync(`${project}/exports.js`, 'export * from "framegate-client";');
  return import(`${project}/exports.js`);
}

export async function checkPackage({ home, root, server }) {
  const project = `${home}/project`;
  const installed = `${project}/node_modules/framegate-client`;
  const committed = fs.readFileSync(`${root}/web/static/client.js`, "utf8");

  await check("the committed bundle matches its source", async () => {
    const isCurrent = fs.readFileSync(`${installed}/dist/client.js`, "utf8") === committed;
    assert.ok(isCurrent, "web/static/client.js is out of date: run web/client/build");
  });

  await check("the bundle has at most 8 KB gzipped", async () => {
    const bytes = gzipSync(committed).length;
    assert.ok(bytes <= GZIPPED_BYTES_MAX, `${bytes} bytes`);
  });

  await check("the package has the server's version, its licence and no dependencies", async () => {
    const { version, dependencies } = JSON.parse(fs.readFileSync(`${installed}/package.json`, "utf8"));
    assert.equal(version, /^version = "(.*)"/m.exec(fs.readFileSync(`${root}/Cargo.toml`, "utf8"))[1]);
    assert.equal(dependencies, undefined);
    assert.deepEqual(fs.readdirSync(installed).sort(), ["LICENSE", "README.md", "dist", "package.json"]);
  });

  await check("the server serves the bundle to any origin without credentials, with an ETag", async () => {
    const get = (headers) =>
      fetch(`${server.url}/v1/client.js`, { headers: { origin: "https://any.example", ...headers } });
    const response = await get();
    assert.ok((await response.text()) === committed, "the server was built with another bundle");
    assert.equal(response.headers.get("content-type"), "text/javascript; charset=utf-8");
    assert.equal(response.headers.get("access-control-allow-origin"), "*");
    const tag = response.headers.get("etag");
    for (const [cached, status] of [
      [tag, 304],
      [`"old", W/${tag}`, 304],
      ['"old"', 200],
    ]) {
      assert.equal((await get({ "if-none-match": cached })).status, status, cached);
    }
  });

  await check("a project type-checks against the package, without the types of a browser or of Node.js", async () => {
    fs.copyFileSync(new URL("consumer.ts", import.meta.url), `${project}/consumer.ts`);
    const options = ["--strict", "--noEmit", "--module", "nodenext", "--target", "es2022", "--lib", "es2022"];
    await run(project, `${root}/target/client/node_modules/.bin/tsc`, ...options, "consumer.ts");
  });

  await check("a program exits once it has closed its clients", async () => {
    const program = `
      import { Client } from "framegate-client";
      import WebSocket from "${import.meta.resolve("ws")}";
      for (const transport of ["sse", "websocket"]) {
        const client = new Client({ url: "${server.url}", transport, WebSocket, silenceTimeout: 1e9 });
        await client.subscribe("public.exit", () => {}).ready;
        client.close();
        console.log(client.state);
      }`;
    assert.equal(await run(project, process.execPath, "--input-type=module", "--eval", program), "closed\nclosed\n");
  });
}
