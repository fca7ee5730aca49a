// Starts framegate and nginx on free ports, with the configurations in the documentation.
import fs from "node:fs";
import { documented as blockOf, Gateway, startProxy } from "./processes.mjs";

// `home` stands for /etc/framegate and already holds the certificate.
export const [home, documentation] = process.argv.slice(2);
export const token = "test-token";
fs.writeFileSync(`${home}/admin.token`, token);

// Returns the first code block of a language in the section about nginx.
export const documented = (language) => blockOf(home, documentation, language);

// Returns the addresses of the listeners by name.
export async function startFramegate(name, config) {
  const gateway = new Gateway(`${home}/${name}`, config);
  await gateway.start();
  return gateway.addresses;
}

// Returns the origin of the proxy.
export const startNginx = async (upstreams) => (await startProxy(home, documentation, upstreams)).origin;
