// Laravel Echo, with the options, channel names and event names that Laravel generates.
import assert from "node:assert/strict";

const ORDER = { order: { id: 7 } };
const SHIPPED = "App\\Events\\OrderShipped";
const NOTIFICATION = "Illuminate\\Notifications\\Events\\BroadcastNotificationCreated";
const PREFIXES = { channel: "", private: "private-", encryptedPrivate: "private-encrypted-" };

/** Subscribes with one of Echo's methods, and records what each kind of listener receives. */
async function listen(client, method, name) {
  await client.run(
    ({ echo, record }, [method, name]) => {
      echo[method](name)
        .subscribed(() => record("subscribed"))
        .error((error) => record("error", error.status))
        .listen("OrderShipped", (data) => record("event", data))
        .listenForWhisper("typing", (data) => record("whisper", data))
        .notification((data) => record("notification", data));
    },
    [method, name],
  );
  return client.next();
}

export async function checkEcho({ check, site, backend, impostor }, options) {
  const title = `Echo for ${options.broadcaster}`;

  for (const [method, prefix] of Object.entries(PREFIXES)) {
    await check(`${title}: ${method}() receives an event`, async (connect, name) => {
      const ann = await connect("ann", options);
      assert.deepEqual(await listen(ann, method, name), ["subscribed"]);
      await backend.trigger(prefix + name, SHIPPED, ORDER);
      await ann.expect("event", ORDER);
    });
  }

  await check(`${title}: whisper(), toOthers() and notifications`, async (connect, id) => {
    const [name, ann, bob] = [`App.Models.User.${id}`, await connect("ann", options), await connect("bob", options)];
    for (const client of [ann, bob]) assert.deepEqual(await listen(client, "private", name), ["subscribed"]);
    await ann.run(({ echo }, name) => void echo.private(name).whisper("typing", { name: "ann" }), name);
    await bob.expect("whisper", { name: "ann" });
    await backend.trigger(`private-${name}`, SHIPPED, ORDER, await ann.run(({ echo }) => echo.socketId()));
    await bob.expect("event", ORDER);
    await backend.trigger(`private-${name}`, NOTIFICATION, ORDER);
    await ann.expect("notification", ORDER);
  });

  await check(`${title}: here(), joining() and leaving()`, async (connect, name) => {
    const [ann, bob] = [await connect("ann", options), await connect("bob", options)];
    const join = ({ echo, record }, name) => {
      echo
        .join(name)
        .here((users) => record("here", users.map((user) => user.name).sort()))
        .joining((user) => record("joining", user.name))
        .leaving((user) => record("leaving", user.name));
    };
    await ann.run(join, name);
    await ann.expect("here", ["ann"]);
    await bob.run(join, name);
    await bob.expect("here", ["ann", "bob"]);
    await ann.expect("joining", "bob");
    await bob.run(({ echo }, name) => echo.leave(name), name);
    await ann.expect("leaving", "bob");
  });

  await check(`${title}: error() reports a wrong signature`, async (connect, name) => {
    site.backend = impostor;
    assert.deepEqual(await listen(await connect("eve", options), "private", name), ["error", 401]);
  });
}
