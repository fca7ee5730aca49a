// Questions as a user would type them into the manual's search, each with the page in docs/ that answers it.

/** @type {Record<string, string>} */
export const QUESTIONS = {
  "why did my message not arrive": "operations/missing-messages.md",
  "how do I enable https": "operations/tls.md",
  "dead letter queue": "guides/work-queues.md",
  "how to back up the data": "operations/data.md",
  "run behind nginx": "operations/proxies.md",
  "add a user with a password": "operations/security.md",
  "scopes of a token": "operations/permissions.md",
  "show who is online": "guides/presence.md",
  "migrate from rabbitmq": "guides/rabbitmq.md",
  "run a job every night": "guides/jobs.md",
  "set up high availability": "operations/cluster.md",
  "missing message": "operations/missing-messages.md",
  "forgot password": "operations/security.md",
  "last will": "protocols/mqtt.md",
  "kick client": "operations/proxies.md",
  "messages survive restart": "reference/guarantees.md",
  "expire old topics": "operations/policies.md",
  "stop generation": "guides/recipes.md",
  "rhea topic subscribe": "protocols/amqp10.md",
};
