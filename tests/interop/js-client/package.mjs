// The bundle, and the package that `npm pack` makes of it.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import fs from "node:fs";
import { promisify } from "node:util";
import vm from "node:vm";
import { gzipSync } from "node:zlib";
import WebSocket from "ws";
import { check } from "./harness.mjs";
import { ADMIN } from "./server.mjs";

const GZIPPED_BYTES_MAX = 15_000;
const MODULES = `${import.meta.dirname}/node_modules`;

export async function run(cwd, program, ...args) {
  try {
    return (await promisify(execFile)(program, args, { cwd, timeout: 300_000 })).stdout;
  } catch (error) {
    throw new Error(`${error.message}\n${error.stdout}`, { cause: error });
  }
}

/** Copies the client's sources, because packing rewrites dist/, and tests/install may pack at the same time. */
function copyClient(home, root) {
  const copy = `${home}/checkout`;
  const generated = ["dist", "LICENSE"];
  for (const name of fs.readdirSync(`${root}/web/client`).filter((name) => !generated.includes(name))) {
    fs.cpSync(`${root}/web/client/${name}`, `${copy}/web/client/${name}`, { recursive: true });
  }
  for (const name of ["LICENSE", "target"]) fs.symlinkSync(`${root}/${name}`, `${copy}/${name}`);
  return `${copy}/web/client`;
}

/** Packs the client, installs it in a new project, and returns its exports. */
export async function installPackage(home, root) {
  const project = `${home}/project`;
  fs.mkdirSync(project);
  await run(copyClient(home, root), "npm", "pack", "--silent", "--pack-destination", project);
  const [tarball] = fs.readdirSync(project);
  fs.writeFileSync(`${project}/package.json`, '{"type": "module", "private": true}');
  await run(project, "npm", "install", "--offline", "--no-audit", "--no-fund", `./${tarball}`);
  fs.writeFileSync(`${project}/exports.js`, 'export * from "framegate-client";');
  return import(`${project}/exports.js`);
}

/** Type-checks a file of the project that has the package. */
export function checkTypes({ home, root }, file) {
  const options = ["--strict", "--noEmit", "--module", "nodenext", "--target", "es2022", "--lib", "es2022"];
  return run(`${home}/project`, `${root}/target/client/node_modules/.bin/tsc`, ...options, file);
}

export async function checkPackage({ home, root, server, site }) {
  const project = `${home}/project`;
  const installed = `${project}/node_modules/framegate-client`;
  const committed = fs.readFileSync(`${root}/web/static/client.js`, "utf8");

  await check("the committed bundle matches its source", async () => {
    await run(root, "web/client/build", home);
    const isCurrent = fs.readFileSync(`${home}/client.js`, "utf8") === committed;
    assert.ok(isCurrent, "web/static/client.js is out of date: run web/client/build");
  });

  await check("the bundle has at most 15 KB gzipped", async () => {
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
    await checkTypes({ home, root }, "consumer.ts");
  });

  for (const environment of ["node", "jsdom"]) {
    await check(`Jest 29 loads the package and subscribes in its ${environment} environment`, async () => {
      const test = `
        const { Client } = require("framegate-client");
        test("subscribes", async () => {
          const client = new Client({ url: "${server.url}", token: "${ADMIN}" });
          await client.subscribe("jest", () => {}).ready;
          client.close();
        }, 90_000);`;
      fs.writeFileSync(`${project}/client.test.js`, test);
      const options = [`--env=${environment}`, `--cacheDirectory=${home}/jest`, `--testEnvironmentOptions={"url":"${site.url}"}`];
      await run(project, `${MODULES}/.bin/jest`, ...options);
    });
  }

  await check("Hermes compiles the package, which runs without URL, crypto and streams", async () => {
    const compiler = `${MODULES}/hermes-compiler/hermesc/${process.platform === "darwin" ? "osx" : "linux64"}-bin/hermesc`;
    await run(project, compiler, "-w", "-emit-binary", "-out", "client.hbc", `${installed}/dist/client.cjs`);
    assert.ok(!fs.readFileSync(`${installed}/dist/client.js`, "utf8").includes("import.meta"));
    const globals = { module: {}, fetch, WebSocket, AbortController, setTimeout, clearTimeout, queueMicrotask };
    vm.runInNewContext(fs.readFileSync(`${installed}/dist/client.cjs`, "utf8"), globals);
    const client = new globals.module.exports.Client({ url: server.url, token: ADMIN });
    await client.publish("hermes", 9007199254740993n);
    const event = await new Promise((resolve) => client.subscribe("hermes", resolve, { from: "earliest" }));
    client.close();
    assert.equal(event.data, 9007199254740993n);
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
