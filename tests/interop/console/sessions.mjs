// Stored sessions and retained messages: clients that create sessions, and the pages' search and actions.
import assert from "node:assert/strict";
import { once } from "node:events";
import net from "node:net";
import { check, eventually } from "./harness.mjs";
import { ADMIN } from "./server.mjs";

/** @typedef {import("./clients.mjs").Clients} Clients */

/** @type {(value: string) => number[]} */
const text = (value) => [0, Buffer.byteLength(value), ...Buffer.from(value)];

/**
 * Opens a persistent MQTT 3.1.1 session with one subscription. Each packet must be shorter than 128 bytes.
 * @type {(clients: Clients, id: string, filter: string) => Promise<net.Socket>}
 */
export async function openSession(clients, id, filter) {
  const [host, port] = clients.server.addresses.mqtt.split(":");
  const socket = net.connect(Number(port), host);
  const login = [...text("MQTT"), 4, 0xc0, 0, 0, ...text(id), ...text(ADMIN.user), ...text(ADMIN.password)];
  const subscription = [0, 1, ...text(filter), 1];
  socket.write(Buffer.from([0x10, login.length, ...login]));
  assert.deepEqual([...(await once(socket, "data"))[0]], [0x20, 2, 0, 0]);
  socket.write(Buffer.from([0x82, subscription.length, ...subscription]));
  assert.deepEqual([...(await once(socket, "data"))[0]], [0x90, 3, 0, 1, 1]);
  return socket;
}

/** @type {(ui: import("./browser.mjs").Console, clients: Clients) => Promise<void>} */
export async function checkSessions(ui, clients) {
  await check("a session is in the flow, and is found and deleted", async () => {
    const socket = await openSession(clients, "..", "$share/panels/rooms/+");
    const closed = once(socket, "close");
    await ui.go("flow?max=100");
    await ui.main.locator("a.flow-node.sessions").click();
    await ui.expectValue("Sessions", "2");
    await ui.main.getByLabel("Search sessions").fill("..");
    await eventually(async () => assert.equal(await ui.rows("Sessions").count(), 1));
    await ui.expectRow("Sessions", { Id: "..", State: "connected", Subscriptions: "rooms/+ (group panels)" });
    await ui.act(ui.button("Delete", ui.rows("Sessions")));
    await ui.expectText("No sessions match “..”");
    await closed;
  });

  await check("a retained message is set, found and deleted", async () => {
    await ui.go("topics?tab=retained");
    await ui.act("Set message", { Topic: "plugs.desk", Payload: "ON" });
    await ui.expectRow("Retained", { Topic: "plugs.desk", Payload: "ON" });
    await ui.main.getByLabel("Pattern, such as sensors.#").fill("plugs.*");
    await eventually(async () => assert.equal(await ui.rows("Retained").count(), 1));
    await ui.act(ui.button("Delete", ui.rows("Retained")));
    await ui.expectText("No retained messages match “plugs.*”");
    await clients.admin("DELETE", "topics/plugs.desk");
  });
}
