// Pusher's server libraries behind one interface. `webhook` returns a request's events, or null if its signature is wrong.
import { spawn } from "node:child_process";
import fs from "node:fs";
import { createInterface } from "node:readline";
import Pusher from "pusher";
import { Inbox } from "./checks.mjs";

const here = import.meta.dirname;

/** Starts a script, and returns a function that calls a method of its library. It ends with its input. */
function remote(interpreter, script, app) {
  const child = spawn(interpreter, [`${here}/${script}`, JSON.stringify(app)], { stdio: ["pipe", "pipe", "inherit"] });
  const replies = new Inbox();
  createInterface(child.stdout).on("line", (line) => replies.push(line));
  return async (...call) => {
    child.stdin.write(`${JSON.stringify(call)}\n`);
    const { result, error } = JSON.parse(await replies.next());
    if (error) throw new Error(error);
    return result;
  };
}

function node(app) {
  const client = new Pusher(app);
  const get = async (path, params) => (await client.get({ path, params })).json();
  return {
    trigger: (channels, event, data, socket_id) => client.trigger(channels, event, data, { socket_id }),
    batch: (events) => client.triggerBatch(events),
    sendToUser: (id, event, data) => client.sendToUser(id, event, data),
    terminate: (id) => client.terminateUserConnections(id),
    channels: (filter_by_prefix, info) => get("/channels", { filter_by_prefix, info }),
    channel: (name, info) => get(`/channels/${name}`, { info }),
    users: (name) => get(`/channels/${name}/users`),
    authorize: (socket, channel, member) => client.authorizeChannel(socket, channel, member),
    authenticate: (socket, user) => client.authenticateUser(socket, user),
    webhook(headers, rawBody) {
      const webhook = client.webhook({ headers, rawBody });
      return webhook.isValid() ? webhook.getEvents() : null;
    },
  };
}

// There is no `terminate`, because this library leaves /apps/ID out of that request's path.
function python(app) {
  const call = remote(`${here}/environment/bin/python`, "backend.py", app);
  return {
    trigger: (channels, event, data, socket) => call("trigger", channels, event, data, socket),
    batch: (events) => call("trigger_batch", events),
    sendToUser: (id, event, data) => call("send_to_user", id, event, data),
    channels: (prefix, info) => call("channels_info", prefix, info.split(",")),
    channel: (name, info) => call("channel_info", name, info.split(",")),
    users: (name) => call("users_info", name),
    authorize: (socket, channel, member) => call("authenticate", channel, socket, member),
    authenticate: (socket, user) => call("authenticate_user", socket, user),
    async webhook(headers, body) {
      const webhook = await call("validate_webhook", headers["x-pusher-key"], headers["x-pusher-signature"], body);
      return webhook && webhook.events;
    },
  };
}

function php(app) {
  const call = remote("php", "backend.php", app);
  return {
    trigger: (channels, event, data, socket_id) => call("trigger", channels, event, data, { socket_id }),
    batch: (events) => call("triggerBatch", events),
    sendToUser: (id, event, data) => call("sendToUser", id, event, data),
    terminate: (id) => call("terminateUserConnections", id),
    channels: (filter_by_prefix, info) => call("getChannels", { filter_by_prefix, info }),
    channel: (name, info) => call("getChannelInfo", name, { info }),
    users: (name) => call("getPresenceUsers", name),
    authorize: (socket, channel, member) =>
      call("authorizeChannel", channel, socket, JSON.stringify(member)).then(JSON.parse),
    authenticate: (socket, user) => call("authenticateUser", socket, user).then(JSON.parse),
    webhook(headers, body) {
      const signature = { "X-Pusher-Key": headers["x-pusher-key"], "X-Pusher-Signature": headers["x-pusher-signature"] };
      return call("webhook", signature, body).catch(() => null);
    },
  };
}

/** The installed libraries. Each is a function that takes the app's settings. */
export const LIBRARIES = { node, python, ...(fs.existsSync(`${here}/vendor/autoload.php`) && { php }) };
