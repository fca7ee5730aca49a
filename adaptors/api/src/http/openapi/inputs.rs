//! Refuses the input that an operation does not declare, so that a misspelt name cannot select a default.
//!
//! A request that changes something may have only the declared query parameters and members. A `GET` or `HEAD` may
//! also have parameters that neither are nor resemble one of the API's, because caches, proxies and `EventSource`
//! polyfills add their own. Messages repeat names, but no values, which may be secret.

use serde_json::Value;

use super::Document;
use super::shape::{Fault, Shape};
use crate::nearest::nearest_name;
use crate::text::strip_byte_order_mark;

/// Every route takes these. Clients add them to each request, also where the vhost only selects the shard.
const COMMON: [&str; 2] = ["access_token", "vhost"];
/// The parameters of others that a `GET` may have. The limit bounds the search for similar names.
const FOREIGN_PARAMETERS_MAX: usize = 32;
/// A shorter name, such as the cache buster `rnd`, is one edit away from too many others.
const SIMILAR_BYTES_MIN: usize = 4;
/// A longer name is not repeated in a message, because it may be a misplaced token.
const SHOWN_BYTES_MAX: usize = 31;
/// Names that other APIs use, and ours for the same purpose.
const SYNONYMS: [(&str, &[&str]); 7] = [
    ("count", &["max", "limit"]),
    ("cursor", &["from", "after"]),
    ("limit", &["max", "count"]),
    ("max", &["limit", "count"]),
    ("offset", &["from"]),
    ("ordered", &["distribution"]),
    ("start", &["from"]),
];

/// The query parameters and the body that one operation takes.
#[derive(Debug)]
pub struct Inputs {
    parameters: Vec<Parameter>,
    /// For a `GET` or `HEAD`, the query parameters of the whole API.
    api_names: Option<Vec<String>>,
    body: Option<Shape>,
    /// The paths that extend this one by a parameter, as `/messages/{offset}` does.
    longer_paths: Vec<String>,
}

#[derive(Debug)]
struct Parameter {
    name: String,
    is_list: bool,
}

impl Document {
    /// Returns what the operation for a method and a path takes. One that is not documented takes nothing.
    #[must_use]
    pub fn inputs(&self, method: &str, path: &str) -> Inputs {
        let document = self.json();
        let is_read = matches!(method, "GET" | "HEAD");
        let method = if is_read { "get".to_owned() } else { method.to_ascii_lowercase() };
        let paths = || document["paths"].as_object().into_iter().flatten();
        let operations = || paths().filter_map(|(template, item)| Some((template, item.get(&method)?)));
        let (template, operation) = operations()
            .filter(|(template, _)| matches_template(template, path))
            .min_by_key(|(template, _)| template.matches('{').count())
            .map_or((path, &Value::Null), |(template, operation)| (template, operation));

        let declared = query_parameters(operation).map(|(name, parameter)| {
            let schema =
                parameter.get("schema").unwrap_or(&parameter["content"]["application/json"]["schema"]);
            Parameter { name: name.to_owned(), is_list: Shape::of(document, schema).is_list() }
        });
        let mut parameters: Vec<_> =
            declared.filter(|parameter| !COMMON.contains(&&*parameter.name)).collect();
        parameters.extend(COMMON.map(|name| Parameter { name: name.to_owned(), is_list: false }));
        let api_names = is_read.then(|| {
            let all = paths().flat_map(|(_, item)| item.as_object()).flat_map(|item| item.values());
            let mut names: Vec<_> = all.flat_map(query_parameters).map(|(name, _)| name).collect();
            names.sort_unstable();
            names.dedup();
            names.into_iter().map(str::to_owned).collect()
        });
        let schema = |body: &Value| Shape::of(document, &body["content"]["application/json"]["schema"]);
        let longer_paths = operations().map(|(longer, _)| longer).filter(|longer| {
            longer.rsplit_once('/').is_some_and(|(start, last)| start == template && last.starts_with('{'))
        });
        Inputs {
            parameters,
            api_names,
            body: operation.get("requestBody").map(schema),
            longer_paths: longer_paths.cloned().collect(),
        }
    }
}

fn matches_template(template: &str, path: &str) -> bool {
    let mut segments = path.split('/');
    template.split('/').all(|part| segments.next().is_some_and(|text| text == part || part.starts_with('{')))
        && segments.next().is_none()
}

fn query_parameters(operation: &Value) -> impl Iterator<Item = (&str, &Value)> {
    let parameters = operation["parameters"].as_array().into_iter().flatten();
    let in_query = parameters.filter(|parameter| parameter["in"] == "query");
    in_query.filter_map(|parameter| Some((parameter["name"].as_str()?, parameter)))
}

impl Inputs {
    /// Returns whether the operation takes this query parameter, which is not one that every route takes.
    #[must_use]
    pub fn takes(&self, name: &str) -> bool {
        !COMMON.contains(&name) && self.names().any(|known| known == name)
    }

    /// Checks the names and values of a query. It allocates nothing if all names are declared.
    ///
    /// # Errors
    /// A message for the client, if a name is unknown, or has different values although it takes only one.
    pub fn check_query<'a>(
        &self,
        pairs: impl Iterator<Item = (&'a str, &'a str)> + Clone,
    ) -> Result<(), String> {
        let mut foreign = 0;
        for (name, _) in pairs.clone().filter(|(name, _)| !self.names().any(|known| known == *name)) {
            if !self.is_foreign(name) {
                let advice = self.parameter_advice(name);
                return Err(format!("unknown query parameter {}; {advice}", quote(name)));
            }
            foreign += 1;
            if foreign > FOREIGN_PARAMETERS_MAX {
                return Err(format!("the query has more than {FOREIGN_PARAMETERS_MAX} unknown parameters"));
            }
        }
        for Parameter { name, .. } in self.parameters.iter().filter(|parameter| !parameter.is_list) {
            let mut values = pairs.clone().filter(|(other, _)| other == name).map(|(_, value)| value);
            if values.next().is_some_and(|first| values.any(|value| value != first)) {
                return Err(format!("query parameter '{name}' is repeated, but takes one value"));
            }
        }
        Ok(())
    }

    /// Checks the members of a JSON body. Syntax and values are left to the route's own parser.
    ///
    /// # Errors
    /// A message for the client, if a member is unknown or repeated, or if the operation takes no body and
    /// `body` is more than `{}` or `null`.
    pub fn check_body(&self, body: &[u8]) -> Result<(), String> {
        let body = strip_byte_order_mark(body);
        match self.body.as_ref().unwrap_or(&Shape::EMPTY).find_fault(body) {
            Some(Fault::Repeated { path, name }) => Err(format!("member '{path}{name}' is repeated")),
            Some(Fault::Unknown { path, name, known }) => {
                let place =
                    path.strip_suffix('.').map(|parent| format!(" in '{parent}'")).unwrap_or_default();
                let advice = self.member_advice(&name, &known, path.is_empty());
                Err(format!("unknown member {}{place}; {advice}", quote(&name)))
            }
            None if self.body.is_none() && !is_blank(body) => Err(self.no_body()),
            None => Ok(()),
        }
    }

    fn names(&self) -> impl Iterator<Item = &str> + Clone {
        self.parameters.iter().map(|parameter| parameter.name.as_str())
    }

    /// Returns whether an undeclared parameter of a `GET` is probably meant for someone else.
    fn is_foreign(&self, name: &str) -> bool {
        let Some(api_names) = &self.api_names else { return false };
        let mut ours = api_names.iter().map(String::as_str).chain(COMMON);
        match name.trim_matches('_').len() {
            ..SIMILAR_BYTES_MIN => !ours.any(|known| known.eq_ignore_ascii_case(name)),
            _ => nearest_name(name, ours).is_none() && suggest(name, self.names()).is_none(),
        }
    }

    fn parameter_advice(&self, name: &str) -> String {
        let members = self.body.iter().flat_map(Shape::names);
        if let Some(known) = suggest(name, self.names()) {
            format!("did you mean '{known}'?")
        } else if let Some(member) = suggest(name, members) {
            format!("send it in the body, as the member '{member}'")
        } else if let Some(path) =
            self.longer_paths.iter().find(|path| path.ends_with(&format!("{{{name}}}")))
        {
            format!("send it in the path, as in {path}")
        } else {
            format!("this route takes {}", list(self.names()))
        }
    }

    fn member_advice(&self, name: &str, known: &[&str], is_top_level: bool) -> String {
        if let Some(member) = suggest(name, known.iter().copied()) {
            format!("did you mean '{member}'?")
        } else if let Some(parameter) = suggest(name, self.names()).filter(|_| is_top_level) {
            format!("send it in the URL, as the query parameter '{parameter}'")
        } else if self.body.is_none() {
            self.no_body()
        } else {
            format!("expected {}", list(known.iter().copied()))
        }
    }

    fn no_body(&self) -> String {
        format!("this route takes no body, only the query parameters {}", list(self.names()))
    }
}

/// Describes a member that an object does not take, and suggests one of `known`.
#[must_use]
pub fn unknown_member(name: &str, known: &[&str]) -> String {
    match suggest(name, known.iter().copied()) {
        Some(member) => format!("unknown member {}; did you mean '{member}'?", quote(name)),
        None => format!("unknown member {}; expected {}", quote(name), list(known.iter().copied())),
    }
}

fn suggest<'a>(name: &str, known: impl Iterator<Item = &'a str> + Clone) -> Option<&'a str> {
    let mut synonyms = SYNONYMS.iter().filter(|(other, _)| *other == name).flat_map(|(_, ours)| *ours);
    nearest_name(name, known.clone())
        .or_else(|| synonyms.find_map(|ours| known.clone().find(|name| name == ours)))
}

/// Returns whether a body is one of those that HTTP libraries send in place of none.
fn is_blank(body: &[u8]) -> bool {
    let text = body.iter().filter(|byte| !byte.is_ascii_whitespace());
    ["", "{}", "null"].iter().any(|blank| text.clone().eq(blank.as_bytes()))
}

fn quote(name: &str) -> String {
    match name.len() {
        ..=SHOWN_BYTES_MAX => format!("'{}'", name.escape_debug()),
        bytes => format!("with a name of {bytes} bytes"),
    }
}

fn list<'a>(names: impl Iterator<Item = &'a str>) -> String {
    Vec::from_iter(names).join(", ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::{Operation, closed, list, or_null, schema, text};
    use super::*;

    fn document() -> Document {
        let part = closed(&[], json!({"size": text(), "inner": schema("Part")}));
        let thing =
            closed(&[], json!({"parts": or_null(list(schema("Part"))), "labels": {"type": "object"}}));
        let mut document = Document::new("Toy", "A toy.").schemas([("Part", part)]);
        let put = Operation::new("put", "").body(true, [("application/json", thing)]);
        document.add("PUT", "/things/{name}", put.query("force", "", text()));
        document.add("PUT", "/things/all", Operation::new("putAll", "").query("tag", "", list(text())));
        document
    }

    #[test]
    fn a_literal_segment_wins_and_an_undocumented_route_takes_nothing() {
        let document = document();
        assert!(document.inputs("PUT", "/things/a").takes("force"));
        let all = document.inputs("PUT", "/things/all");
        assert_eq!(all.check_query([("tag", "a"), ("tag", "b")].into_iter()), Ok(()));
        for (method, path) in [("POST", "/things/a"), ("PUT", "/things/a/b"), ("PUT", "/things")] {
            let inputs = document.inputs(method, path);
            assert!(inputs.check_query([("force", "")].into_iter()).is_err(), "{method} {path}");
            assert!(inputs.check_body(br#"{"parts":[]}"#).is_err(), "{method} {path}");
        }
    }

    #[test]
    fn members_are_checked_in_closed_objects_only() {
        let inputs = document().inputs("PUT", "/things/a");
        for (body, expected) in [
            (r#"{"labels":{"any":{"thing":1}},"parts":null}"#, None),
            (r#"{"parts":[{"size":"1"},{"sise":"2"}]}"#, Some("'sise' in 'parts.1'; did you mean 'size'?")),
            (
                r#"{"parts":[7,-7,0.5,"x",true,[],{"force":1}]}"#,
                Some("'force' in 'parts.6'; expected size, inner"),
            ),
            (r#"{"parts":[],"p\u0061rts":[]}"#, Some("member 'parts' is repeated")),
            ("\u{feff}{\"force\":true}", Some("as the query parameter 'force'")),
            (r#"{"0123456789abcdef0123456789abcdef":1}"#, Some("member with a name of 32 bytes")),
            (r#"{"parts":"#, None),
        ] {
            let error = inputs.check_body(body.as_bytes()).err();
            assert_eq!(error.is_some(), expected.is_some(), "{body}: {error:?}");
            assert!(error.as_deref().unwrap_or_default().contains(expected.unwrap_or_default()), "{error:?}");
        }
    }
}
