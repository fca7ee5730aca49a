//! Generates `docs/reference/limits.md` from the constants of the `limits.rs` files.
//!
//! The first paragraph of a constant's doc comment describes it. A constant whose comment starts with
//! `Internal:` is left out, because clients cannot observe it.

use syn::{BinOp, Expr, ExprLit, Item, ItemConst, Lit};

use super::units::{with_commas, with_unit};
use super::{assert_page_is_current, read, row, table, with_contents};
use crate::syntax::parse;

/// The title of each section, and its file.
const FILES: &[(&str, &str)] = &[
    ("Queues, topics, sessions and jobs", "gateway/broker/src/limits.rs"),
    ("Users, tokens and vhosts", "gateway/management/src/identity/limits.rs"),
    ("JSON Web Tokens", "gateway/server/src/auth/jwt/limits.rs"),
    ("Login services", "gateway/server/src/auth/jwt/service/limits.rs"),
    ("MQTT bridges", "adaptors/mqtt/src/bridge/limits.rs"),
    ("TCP and WebSocket connections", "adaptors/api/src/driver/limits.rs"),
    ("HTTP publishing, subscriptions and webhooks", "adaptors/cloudevents/src/limits.rs"),
    ("Raw TCP (MessageX)", "adaptors/messagex/src/limits.rs"),
    ("AMQP", "adaptors/amqp/src/limits.rs"),
    ("bunqueue", "adaptors/bunqueue/src/limits.rs"),
    ("EventMesh", "adaptors/eventmesh/src/limits.rs"),
    ("A2A", "adaptors/a2a/src/limits.rs"),
    ("Pusher", "adaptors/pusher/src/limits.rs"),
];

/// The files that define the constants which those files import.
const IMPORTED: &[&str] = &["internal-frame/src/limits.rs", "adaptors/api/src/session/login.rs"];

/// MQTT and STOMP have no `limits.rs`, so their limits are listed here: the module, the constant and its description.
const MQTT: &[(&str, &str, &str)] = &[
    ("session/connect", "CLIENT_ID_BYTES_MAX", "The length of a client id."),
    ("session/mod", "CONNECT_TIMEOUT", "The time allowed for `CONNECT`."),
    (
        "codec/packet",
        "CONTROL_BYTES_MAX",
        "The size of a packet without a message, and of a message's properties.",
    ),
    ("session/subscribing", "WILDCARDS_MAX", "Subscriptions of a session that are shared or have wildcards."),
    ("session/publishing", "TOPIC_ALIASES_MAX", "Topic aliases from a client."),
    ("session/deliveries", "ALIASES_MAX", "Topic aliases to a client."),
];
const STOMP: &[(&str, &str, &str)] = &[
    ("session/mod", "CONNECT_TIMEOUT", "The time allowed for `CONNECT`."),
    ("session/mod", "COMMANDS_MAX", "Commands in progress per connection. Reading pauses at this limit."),
    ("codec", "HEAD_BYTES_MAX", "The size of a frame's command and headers."),
    ("codec", "HEADERS_MAX", "Headers per frame."),
    ("adaptor", "DURATION_MS_MAX", "The longest expiration or delay."),
    ("session/subscriptions", "SUBSCRIPTIONS_MAX", "Subscriptions per connection."),
    ("session/subscriptions", "ID_BYTES_MAX", "The length of a subscription's id."),
    ("session/subscriptions", "PREFETCH_MAX", "The largest `prefetch-count`, which is also the default."),
    ("session/transactions", "TRANSACTIONS_MAX", "Open transactions per connection."),
    ("session/transactions", "ACTIONS_MAX", "Commands in all open transactions of a connection."),
    ("session/transactions", "BYTES_MAX", "The size of all open transactions of a connection."),
];

fn constants(path: &str) -> Vec<ItemConst> {
    let items = parse(path, &read(path)).items.into_iter();
    items.filter_map(|item| if let Item::Const(constant) = item { Some(constant) } else { None }).collect()
}

/// Returns the first paragraph of a constant's doc comment.
fn summary(constant: &ItemConst) -> String {
    let values = constant.attrs.iter().filter_map(|attribute| attribute.meta.require_name_value().ok());
    let lines = values.filter_map(|pair| match &pair.value {
        Expr::Lit(ExprLit { lit: Lit::Str(line), .. }) => Some(line.value().trim().to_owned()),
        _ => None,
    });
    Vec::from_iter(lines.take_while(|line| !line.is_empty())).join(" ")
}

/// Evaluates an expression that may name the constants in `file`. A `Duration` becomes milliseconds.
fn evaluate(expression: &Expr, file: &[ItemConst]) -> u64 {
    let name = |path: &syn::ExprPath| path.path.segments.last().expect("a name").ident.to_string();
    match expression {
        Expr::Lit(ExprLit { lit: Lit::Int(number), .. }) => number.base10_parse().expect("a number"),
        Expr::Paren(inner) => evaluate(&inner.expr, file),
        Expr::Binary(binary) => {
            let left = evaluate(&binary.left, file);
            let right = evaluate(&binary.right, file);
            match binary.op {
                BinOp::Add(_) => left + right,
                BinOp::Sub(_) => left - right,
                BinOp::Mul(_) => left * right,
                BinOp::Div(_) => left / right,
                BinOp::Shl(_) => left << right,
                _ => panic!("cannot evaluate {expression:?}"),
            }
        }
        Expr::Call(call) => match &*call.func {
            Expr::Path(path) if name(path) == "from_secs" => 1000 * evaluate(&call.args[0], file),
            Expr::Path(path) if name(path) == "from_millis" => evaluate(&call.args[0], file),
            _ => panic!("cannot evaluate {expression:?}"),
        },
        Expr::Path(path) => {
            let imported = IMPORTED.iter().flat_map(|path| constants(path));
            let found = file.iter().cloned().chain(imported).find(|constant| constant.ident == name(path));
            evaluate(
                &found.unwrap_or_else(|| panic!("add the file of {} to IMPORTED", name(path))).expr,
                file,
            )
        }
        _ => panic!("cannot evaluate {expression:?}"),
    }
}

/// Formats a value with its unit spelt out, because `1m` could be read as a million.
fn readable(constant: &ItemConst, value: u64) -> String {
    let is_duration = matches!(*constant.expr, Expr::Call(_));
    let name = if is_duration { "ms".to_owned() } else { constant.ident.to_string() };
    let Some(text) = with_unit(&name, value) else { return with_commas(value) };
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).expect("a unit"));
    let number = number.parse().expect("a number");
    let unit = match unit {
        "B" => "bytes",
        "m" => "min",
        "d" if number == 1 => "day",
        "d" => "days",
        _ => unit,
    };
    format!("{}&nbsp;{unit}", with_commas(number))
}

fn limit_row(constant: &ItemConst, description: &str, file: &[ItemConst]) -> String {
    let value = readable(constant, evaluate(&constant.expr, file));
    row(&[description, &value, &format!("`{}`", constant.ident)])
}

#[test]
fn the_page_matches_the_constants() {
    let head = table(&["Limit", "Value", "Constant"]);
    let mut text = String::new();
    for (title, path) in FILES {
        text += &format!("\n## {title}\n\nFrom [`{path}`](../../{path}).\n{head}");
        let file = constants(path);
        for constant in &file {
            let description = summary(constant);
            assert!(!description.is_empty(), "{path}: {} has no doc comment", constant.ident);
            if !description.starts_with("Internal:") {
                text += &limit_row(constant, &description, &file);
            }
        }
    }
    for (title, limits) in [("MQTT", MQTT), ("STOMP", STOMP)] {
        let folder = format!("adaptors/{}/src", title.to_lowercase());
        text += &format!("\n## {title}\n\nFrom [`{folder}`](../../{folder}).\n{head}");
        for (module, name, description) in limits {
            let file = constants(&format!("{folder}/{module}.rs"));
            let constant = file.iter().find(|constant| constant.ident == name).expect(name);
            text += &limit_row(constant, description, &file);
        }
    }
    assert_page_is_current("limits", &with_contents("Sections", &text));
}
