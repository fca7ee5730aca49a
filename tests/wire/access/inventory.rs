//! Finds the server's commands and routes in its dispatch code, so that the access table cannot miss one.

use std::fs;
use std::path::Path;

use harness::Gateway;
use regex_lite::Regex;

use super::table::all_rows;

const AMQP_METHODS: &str = "adaptors/amqp/src/codec/methods.rs";

/// The code of a file or directory, without tests.
fn source(path: impl AsRef<Path>) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path);
    if path.file_stem().is_some_and(|stem| stem.to_string_lossy().ends_with("tests")) {
        return String::new();
    }
    if let Ok(entries) = fs::read_dir(&path) {
        return entries.map(|entry| source(entry.expect("an entry").path())).collect();
    }
    let text = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    text.split("\nmod tests {").next().unwrap_or_default().to_owned()
}

fn captures<const N: usize>(text: &str, pattern: &str) -> Vec<[String; N]> {
    let pattern = Regex::new(pattern).expect("a pattern");
    pattern.captures_iter(text).map(|matched| matched.extract().1.map(str::to_owned)).collect()
}

/// The class, number and typed parameters of an AMQP method.
pub(super) fn amqp_method(name: &str) -> (u16, u16, Vec<(String, String)>) {
    let source = source(AMQP_METHODS);
    let line = source.lines().find(|line| line.contains(&format!(" {name} {{"))).expect(name);
    let [class, number] =
        captures(line, r"(\d+), (\d+)").remove(0).map(|number| number.parse().expect("a number"));
    (class, number, captures::<2>(line, r"(\w+): (\w+)").into_iter().map(Into::into).collect())
}

// Each function below returns regular expressions. Every expression must match the name of a row in the
// table.

fn command_patterns(path: &str, pattern: &str) -> Vec<String> {
    captures(&source(path), pattern).into_iter().map(|[name]| format!("(?i){name}")).collect()
}

fn route(method: &str, path: &str) -> String {
    let segments: Vec<_> = path
        .split('/')
        .map(|segment| match segment {
            rest if rest.starts_with("{*") => ".+",
            parameter if parameter.starts_with('{') => "[^/]+",
            literal => literal,
        })
        .collect();
    format!("{} {}", method.to_uppercase(), segments.join("/"))
}

/// Routes that are written as `marker "path" ... methods`.
fn routes(path: &str, marker: &str, prefix: &str) -> Vec<String> {
    let mut patterns = Vec::new();
    for definition in source(path).split(marker).skip(1) {
        let end = [";", "\n}"].iter().filter_map(|end| definition.find(end)).min();
        let mut parts = definition[..end.unwrap_or(definition.len())].splitn(3, '"').skip(1);
        let path = format!("{prefix}{}", parts.next().expect("a path"));
        let methods =
            captures(parts.next().unwrap_or_default(), r#"(?i)\b(get|head|post|put|patch|delete)["(]"#);
        if methods.is_empty() {
            patterns.push(route("[A-Z]+", &path));
        }
        patterns.extend(methods.iter().map(|[method]| route(method, &path)));
    }
    patterns
}

/// Routes that are matched as slices of path segments, such as `["tasks", id, "wait" | "stream"]`.
fn slice_routes(path: &str) -> Vec<String> {
    let code = source(path);
    let lines: Vec<_> =
        code.lines().filter(|line| line.trim_start().starts_with(['[', '(', '|', '"', ']'])).collect();
    let mut patterns = Vec::new();
    for [slice] in captures(&lines.join("\n"), r#"\s\[([^\[\]()]*"[^\[\]()]*)\]\)?\s+(?:=>|\||if|\[|$)"#) {
        let mut paths = vec![".*".to_owned()];
        for segment in slice.split(',').map(str::trim).filter(|segment| !segment.is_empty()) {
            let choices = segment.split('|').map(|choice| choice.split('"').nth(1).unwrap_or(".+"));
            paths =
                choices.flat_map(|choice| paths.iter().map(move |path| format!("{path}/{choice}"))).collect();
        }
        patterns.extend(paths);
    }
    patterns
}

/// Path segments that are matched one at a time, on the lines that contain `marker`.
fn segment_patterns(path: &str, marker: &str) -> Vec<String> {
    let code = source(path);
    let patterns = code
        .lines()
        .filter(|line| line.contains(marker) && !line.contains("has_tag"))
        .filter_map(|line| line.split("=>").next());
    patterns
        .flat_map(|line| captures(line, r#""([a-z/-]+)""#))
        .map(|[segment]| format!(".*/{segment}(/.*)?"))
        .collect()
}

/// The operations in the admin API's OpenAPI document, which includes the routes of plugins.
fn documented_admin_routes() -> Vec<String> {
    let document = Gateway::start().admin().fetch("/openapi.json").json();
    let mut patterns = Vec::new();
    for (path, operations) in document["paths"].as_object().expect("paths") {
        patterns.extend(operations.as_object().expect("operations").keys().map(|method| route(method, path)));
    }
    patterns
}

#[test]
fn the_openapi_document_lists_every_admin_route() {
    let documented = documented_admin_routes();
    let path = |pattern: &str| pattern.split_once(' ').expect("a method and a path").1.to_owned();
    // Another test compares the methods of each documented path with the router.
    for pattern in admin_routes() {
        assert!(documented.iter().any(|other| path(other) == path(&pattern)), "{pattern} is not documented");
    }
}

/// The admin routes in the code of the admin API and of the plugins that add to it.
fn admin_routes() -> Vec<String> {
    ["web/src/api", "gateway/server/src/backup", "adaptors/amqp/src/management/definitions"]
        .map(|path| routes(path, ".route(", "/admin/v1"))
        .concat()
}

#[test]
fn the_table_lists_every_command_and_route() {
    let job_routes = captures(&source("adaptors/bunqueue/src/http/table.rs"), r#"route\("(\w+)", "(.+?)""#);
    let inventory = [
        // Methods ending in Ok are replies.
        (
            "amqp",
            command_patterns(AMQP_METHODS, r"\d+, \d+ (\w+) \{")
                .into_iter()
                .filter(|name| !name.ends_with("Ok"))
                .collect(),
        ),
        ("bunqueue", command_patterns("adaptors/bunqueue/src/commands/table.rs", r#""(\w+)" =>"#)),
        ("bunqueue-http", job_routes.iter().map(|[method, path]| route(method, path)).collect()),
        (
            "messagex",
            command_patterns("adaptors/messagex/src/commands/table.rs", r#"Op::\w+,\s+"([A-Z_]+)""#),
        ),
        ("mqtt", command_patterns("adaptors/mqtt/src/session/mod.rs", r"\n +Packet::([A-Z]\w+)")),
        ("pusher", command_patterns("adaptors/pusher/src/session", r#""(pusher:\w+)" =>"#)),
        ("pusher", routes("adaptors/pusher/src/http/mod.rs", ".route(", "")),
        ("stomp", command_patterns("adaptors/stomp/src/codec.rs", r#""([A-Z]+)" => Self::"#)),
        ("lines", command_patterns("docs/examples/lines.rs", r#"\("([A-Z]+)", "#)),
        ("messagex-http", routes("adaptors/messagex/src/http.rs", ".route(", "")),
        ("eventmesh", command_patterns("adaptors/eventmesh/src/codec/command.rs", r#"= \d+ "(\w+)""#)),
        (
            "eventmesh-form",
            command_patterns("adaptors/eventmesh/src/http/legacy/codes.rs", r#""(\d+)" (?:\||=>)"#),
        ),
        (
            "eventmesh-ws",
            command_patterns("adaptors/eventmesh/src/http/events/ws.rs", r"ClientCommand::(\w+)"),
        ),
        ("eventmesh-http", slice_routes("adaptors/eventmesh/src/http")),
        ("eventmesh-http", segment_patterns("adaptors/eventmesh/src/http/sessions.rs", "matches!(action")),
        ("eventmesh-admin", segment_patterns("adaptors/eventmesh/src/http/admin.rs", "=>")),
        ("cloudevents-ws", command_patterns("adaptors/cloudevents/src/ws/op.rs", r#"\n {8}"(\w+)" =>"#)),
        ("a2a-rpc", command_patterns("adaptors/a2a/src/jsonrpc/method.rs", r#"Method::\w+,\s+"(\w+)""#)),
        ("a2a-rpc", command_patterns("adaptors/a2a/src/jsonrpc/method.rs", r#""(\w+/[\w/]+)""#)),
        ("http", slice_routes("adaptors/a2a/src/http")),
        ("http", segment_patterns("adaptors/a2a/src/http/route.rs", "=>")),
        ("http", routes("adaptors/cloudevents/src/http/table.rs", "path:", "")),
        ("http", routes("adaptors/cloudevents/src/webhook/table.rs", "path:", "")),
        ("http", admin_routes()),
        ("http", documented_admin_routes()),
        ("http", routes("web/src/assets.rs", ".route(", "")),
        ("http", routes("web/src/manual.rs", ".route(", "")),
        (
            "http",
            ["health", "handover"]
                .map(|file| routes(&format!("gateway/server/src/http/{file}.rs"), ".route(", ""))
                .concat(),
        ),
    ];
    let rows = all_rows();
    let mut missing = Vec::new();
    for (index, (transport, patterns)) in inventory.into_iter().enumerate() {
        assert!(patterns.len() >= 3, "scan {index} ({transport}) no longer fits the code: {patterns:?}");
        for pattern in patterns {
            let regex = Regex::new(&format!("^{pattern}$")).expect("a pattern");
            let mut names = rows
                .iter()
                .filter(|row| row.transport == transport)
                .filter_map(|row| row.name.split('?').next());
            if !names.any(|name| regex.is_match(name)) {
                missing.push(format!("[{transport}] {pattern}"));
            }
        }
    }
    for protocol in framegate_adaptor_api::internal::protocols().expect("the registry") {
        // The tracker's session is that of `lines`.
        if protocol.name != "tracker" && !rows.iter().any(|row| row.transport.starts_with(protocol.name)) {
            missing.push(format!("[{}]", protocol.name));
        }
    }
    assert!(missing.is_empty(), "add these to table.txt:\n{}", missing.join("\n"));
}
