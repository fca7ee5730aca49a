//! Groups the commands in `--help`, which clap cannot do, and adds examples. Adds the plugins to `--version`.

use std::sync::LazyLock;

use clap::{Command, CommandFactory as _};
use framegate_adaptor_api::internal::outside_protocols;

use crate::cli::Cli;

/// The heading and the commands of each group. All other commands follow under "Other commands".
const GROUPS: [(&str, &str); 7] = [
    ("Server", "serve status health nodes handover"),
    ("Message", "pub sub request peek retained move purge jobs schedules schemas"),
    ("Troubleshooting", "problems explain"),
    (
        "Topology",
        "queues topics exchanges bindings declare delete bind unbind retention routes policies definitions",
    ),
    ("Client", "connections consumers sessions groups webhooks"),
    ("Access", "users tokens permissions topic-permissions vhosts limits whoami hash-password jwt"),
    ("Data", "backup restore inspect repair recreate-shard migrate import"),
];

const OVERVIEW_EXAMPLES: &str = r#"Examples:
  framegate pub orders.eu '{"item":"cup"}'
  framegate sub 'orders.#' --from earliest --count 1
  framegate topics list
  framegate status

`framegate COMMAND --help` describes a command."#;

/// The examples of single commands. A test runs them, so each may need only what `declare` and `pub` create.
const EXAMPLES: [(&str, &[&str]); 14] = [
    (
        "declare",
        &["queue shipping --max-bytes 1GB --message-ttl 7d", "queue failed", "topic audit --max-age 30d"],
    ),
    (
        "pub",
        &[
            r#"orders.eu '{"item":"cup"}' --type order.created"#,
            "--queue shipping 'one cup' --header region=eu",
            "orders.eu --lines < orders.jsonl",
        ],
    ),
    ("sub", &["'orders.#' --from earliest --count 1", "--queue shipping --count 1"]),
    ("bind", &["amq.topic shipping 'orders.#'"]),
    ("peek", &["shipping --search cup", "--topic orders.eu --count 3"]),
    ("problems", &["--since 1h", "orders --reason unroutable"]),
    ("explain", &[r#"orders.eu '{"item":"cup"}' --type order.paid"#, "--queue shipping 'one cup'"]),
    ("move", &["failed shipping --origin shipping"]),
    ("queues", &["list 'ship*' --sort -ready --max 10"]),
    ("jobs", &[r#"add emails '{"to":"ann"}' --delay 10m"#, "list emails --state failed"]),
    ("routes", &[r#"add 'topic:orders.#' jobs:emails --filter "type = 'order.paid'""#]),
    ("policies", &[r"set cap '^orders\.' max-length=1000 message-ttl=7d"]),
    ("consumers", &["list --all-vhosts --sort -unacked"]),
    ("users", &["add admin --tag administrator --all --vhost '*' --new-password-file password.txt"]),
];

/// Scripts read the first line, so the plugins follow it.
static VERSION: LazyLock<String> = LazyLock::new(|| {
    let version = env!("CARGO_PKG_VERSION");
    let plugins = Vec::from_iter(outside_protocols().map(|protocol| protocol.name));
    if plugins.is_empty() {
        version.to_owned()
    } else {
        format!("{version}\nplugins: {}", plugins.join(", "))
    }
});

/// Returns the command line's definition with its help pages.
pub(crate) fn command() -> Command {
    let mut cli = Cli::command();
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{}Options:\n{{options}}{{after-help}}",
        list_commands(&cli)
    );
    for (name, examples) in EXAMPLES {
        let lines =
            Vec::from_iter(examples.iter().map(|arguments| format!("  framegate {name} {arguments}")));
        cli = cli
            .mut_subcommand(name, |command| command.after_help(format!("Examples:\n{}", lines.join("\n"))));
    }
    cli.version(VERSION.as_str()).help_template(template).after_help(OVERVIEW_EXAMPLES)
}

fn list_commands(cli: &Command) -> String {
    let names = || cli.get_subcommands().map(Command::get_name);
    let width = names().map(str::len).max().unwrap_or(0);
    let is_grouped =
        |name: &str| GROUPS.iter().any(|(_, group)| group.split(' ').any(|member| member == name));
    let others = Vec::from_iter(names().filter(|name| !is_grouped(name))).join(" ");
    let mut list = String::new();
    for (heading, group) in GROUPS.into_iter().chain([("Other", others.as_str())]) {
        list += &format!("{heading} commands:\n");
        for command in group.split(' ').filter_map(|name| cli.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            list += &format!("  {:width$}  {about}\n", command.get_name());
        }
        list.push('\n');
    }
    list
}
