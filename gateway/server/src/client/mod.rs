//! The client commands, such as `pub`, `sub` and `status`. They use only the public HTTP API.

mod admin;
mod api;
mod bindings;
mod connections;
mod declare;
mod definitions;
mod event_data;
mod explain;
mod groups;
mod handover;
mod input;
mod job_requests;
mod jobs;
mod line_input;
mod list;
mod output;
mod password;
mod peek;
mod permissions;
mod policies;
mod problems;
mod publish;
mod publish_lines;
mod queue;
mod rabbitmq;
mod reply;
mod request;
mod retained;
mod revoke;
mod routes;
mod schedules;
mod schemas;
mod sessions;
mod status;
mod subscribe;
mod target;
mod tls;
mod tokens;
mod transfer;
mod users;
mod vhosts;
mod webhooks;

use clap::Subcommand;

pub(crate) use api::Api;
pub(crate) use definitions::import as import_definitions;
pub(crate) use output::print_line;
pub(crate) use password::{HashPasswordArgs, hash_password};
pub(crate) use rabbitmq::{RabbitArgs, import as import_rabbitmq};
pub(crate) use revoke::RevokeArgs;
pub(crate) use target::{Target, VhostTarget};

use crate::exit::{Exit, FatalError};

/// The commands that connect to a running server.
#[derive(Debug, Subcommand)]
pub(crate) enum ClientCommand {
    /// Publish events to a topic, queue or exchange.
    Pub(publish::PubArgs),
    /// Print events from topics or a queue, one JSON event per line.
    Sub(subscribe::SubArgs),
    /// Send a request to a topic or queue, and print its reply.
    Request(request::RequestArgs),
    /// Show or search the messages of a queue or topic, without consuming them.
    Peek(peek::PeekArgs),
    /// Show why messages were refused or discarded, and what is stuck.
    Problems(problems::ProblemsArgs),
    /// Show where a message would go, without publishing it; exit with code 1 if it would be refused or dropped.
    Explain(explain::ExplainArgs),
    /// List, show, add or delete retained messages.
    Retained(retained::RetainedArgs),
    /// Move messages from one queue to another.
    Move(transfer::MoveArgs),
    /// Show listeners, totals, resources, problems and alarms; exit with code 1 during an alarm.
    Status(VhostTarget),
    /// Check that the server is ready; needs no credentials.
    Health(status::HealthArgs),
    /// List the nodes with their shards, resources and alarms.
    Nodes(status::NodesArgs),
    /// List, show, add or delete queues.
    Queues(list::NounArgs<list::QueueAction, list::Filter>),
    /// List, show, add or delete topics.
    Topics(list::NounArgs<list::TopicAction, list::Filter>),
    /// List, show, add or delete exchanges.
    Exchanges(list::NounArgs<list::ExchangeAction, list::ExchangeFilter>),
    /// List, add or delete bindings.
    Bindings(list::NounArgs<bindings::Action, bindings::Filter>),
    /// Create a queue, exchange or topic, unless it exists with the same settings.
    Declare(declare::DeclareArgs),
    /// Change the retention of a topic. Unlike the defaults, these limits also remove unprocessed events.
    Retention(declare::RetentionArgs),
    /// Bind a queue or an exchange to an exchange.
    Bind(bindings::BindArgs),
    /// Remove a binding.
    Unbind(bindings::BindArgs),
    /// Discard the ready messages of a queue.
    Purge(declare::PurgeArgs),
    /// Delete a queue, exchange or topic, one message or event, a topic's history, or a pattern's topics.
    Delete(declare::DeleteArgs),
    /// List, show or close client connections.
    Connections(connections::ConnectionsArgs),
    /// List consumers, or close their connections.
    Consumers(connections::ConsumersArgs),
    /// List, show or delete the stored sessions of clients.
    Sessions(sessions::SessionsArgs),
    /// List consumer groups with their lag, or manage one's position, retries and dead letters.
    Groups(groups::GroupsArgs),
    /// List, show, add, wait for, reschedule, cancel or retry jobs.
    Jobs(jobs::JobsArgs),
    /// List, show, add or delete the schedules that create jobs.
    Schedules(schedules::SchedulesArgs),
    /// List, add, test, enable or delete webhooks.
    Webhooks(webhooks::WebhooksArgs),
    /// List, show, add or delete routes.
    Routes(routes::RoutesArgs),
    /// List, show, set or delete policies.
    Policies(policies::PoliciesArgs),
    /// List, show, set or delete the JSON Schemas that payloads must match.
    Schemas(schemas::SchemasArgs),
    /// List, show, add, change or delete users.
    Users(users::UsersArgs),
    /// List, show, create or delete bearer tokens.
    Tokens(tokens::TokensArgs),
    /// List, show, add or delete vhosts.
    Vhosts(vhosts::VhostsArgs),
    /// Show or change the limits of a vhost.
    Limits(vhosts::LimitsArgs),
    /// List, set or clear the permissions of users.
    Permissions(permissions::PermissionsArgs),
    /// List, set or clear the routing keys that users may use.
    TopicPermissions(permissions::TopicPermissionsArgs),
    /// Show the user that the credentials authenticate as.
    Whoami(Target),
    /// Export or import definitions in RabbitMQ's format.
    Definitions(definitions::DefinitionsArgs),
    /// Move a shard to another node of a cluster.
    Handover(handover::HandoverArgs),
}

impl ClientCommand {
    pub(crate) fn run(&self) -> Result<Exit, FatalError> {
        match self {
            Self::Pub(args) => publish::publish(args),
            Self::Sub(args) => subscribe::subscribe(args),
            Self::Peek(args) => peek::peek(args),
            Self::Request(args) => request::request(args),
            Self::Problems(args) => problems::problems(args),
            Self::Explain(args) => explain::explain(args),
            Self::Schedules(args) => schedules::schedules(args),
            Self::Webhooks(args) => webhooks::webhooks(args),
            Self::Retained(args) => retained::retained(args),
            Self::Move(args) => transfer::move_messages(args),
            Self::Status(target) => status::status(target),
            Self::Health(args) => status::health(args),
            Self::Nodes(args) => status::nodes(args),
            Self::Queues(args) => list::queues(args),
            Self::Topics(args) => list::topics(args),
            Self::Exchanges(args) => list::exchanges(args),
            Self::Bindings(args) => bindings::bindings(args),
            Self::Declare(args) => declare::declare(&args.target, &args.object),
            Self::Retention(args) => declare::retention(args),
            Self::Bind(args) => bindings::bind(&args.target, &args.binding),
            Self::Unbind(args) => bindings::unbind(&args.target, &args.binding),
            Self::Purge(args) => declare::purge(args),
            Self::Delete(args) => declare::delete(&args.target, &args.object),
            Self::Connections(args) => connections::connections(args),
            Self::Consumers(args) => connections::consumers(args),
            Self::Sessions(args) => sessions::sessions(args),
            Self::Groups(args) => groups::groups(args),
            Self::Jobs(args) => jobs::jobs(args),
            Self::Routes(args) => routes::routes(args),
            Self::Policies(args) => policies::policies(args),
            Self::Schemas(args) => schemas::schemas(args),
            Self::Users(args) => users::users(args),
            Self::Tokens(args) => tokens::tokens(args),
            Self::Vhosts(args) => vhosts::vhosts(args),
            Self::Limits(args) => vhosts::limits(args),
            Self::Permissions(args) => permissions::permissions(args),
            Self::TopicPermissions(args) => permissions::topic_permissions(args),
            Self::Whoami(target) => users::whoami(target),
            Self::Definitions(args) => definitions::definitions(args),
            Self::Handover(args) => handover::handover(args),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_noun_has_the_regular_actions() {
        // Clients or the configuration create most of these, and bindings and consumers have no name to show.
        let absent = [
            ("bindings", "show"),
            ("connections", "add"),
            ("consumers", "show add delete"),
            ("groups", "add"),
            ("limits", "add delete"),
            ("nodes", "add delete"),
            ("sessions", "add"),
        ];
        let tree = ClientCommand::augment_subcommands(clap::Command::new("framegate"));
        for command in tree.get_subcommands() {
            let name = command.get_name();
            let is_noun = name.ends_with('s') || command.has_subcommands();
            if !is_noun || ["status", "problems", "declare", "delete", "definitions"].contains(&name) {
                continue;
            }
            for action in ["list", "show", "add", "delete"] {
                let is_absent =
                    absent.iter().any(|(noun, actions)| *noun == name && actions.contains(action));
                assert_eq!(command.find_subcommand(action).is_none(), is_absent, "{name} {action}");
            }
        }
    }
}
