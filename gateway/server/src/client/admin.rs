//! Calls the admin API, and prints its responses as text or JSON.

use clap::Args;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;
use ureq::RequestBuilder;
use ureq::typestate::WithBody;

use super::api::{segment, with_query};
use super::output::{Column, Columns, Format, details, one_line, print_lines, table};
use super::reply::{Model, Paging, decode, decode_all, find_row, invalid_response, rows};
use super::{Api, Target, VhostTarget};
use crate::exit::{Exit, FatalError};

// The options of the lists of objects in a vhost.
#[derive(Debug, Default, PartialEq, Args)]
pub(super) struct ListOptions {
    /// List every vhost that the user may access.
    #[arg(long)]
    all_vhosts: bool,
    /// Sort by a member of the JSON output; `-FIELD` sorts in descending order.
    #[arg(long, value_name = "FIELD", allow_hyphen_values = true)]
    sort: Option<String>,
    /// List at most N rows.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    max: Option<u32>,
}

impl ListOptions {
    /// Combines the options that follow the word `list` with those that precede it.
    pub(super) fn or(&self, earlier: &Self) -> Self {
        Self {
            all_vhosts: self.all_vhosts || earlier.all_vhosts,
            sort: self.sort.as_ref().or(earlier.sort.as_ref()).cloned(),
            max: self.max.or(earlier.max),
        }
    }
}

/// The admin API together with the selected output format. Paths are relative to `/admin/v1/`.
pub(super) struct Admin {
    api: Api,
    json: bool,
    /// Whether `--vhost` was passed, which contradicts `--all-vhosts`.
    has_vhost_flag: bool,
}

impl Admin {
    pub(super) fn new(target: &Target) -> Result<Self, FatalError> {
        Ok(Self { api: Api::new(target)?, json: target.json, has_vhost_flag: false })
    }

    pub(super) fn for_vhost(target: &VhostTarget) -> Result<Self, FatalError> {
        let json = target.server.json;
        let has_vhost_flag = target.vhost.is_some();
        Ok(Self { api: Api::for_vhost(target)?, json, has_vhost_flag })
    }

    /// Uses the `USER:PASSWORD` of a URL if the server requires credentials and none were given.
    pub(super) fn or_login(self, login: &str) -> Self {
        if self.api.needs_login() { Self { api: self.api.with_login(login), ..self } } else { self }
    }

    pub(super) fn in_vhost(&self, vhost: &str) -> Self {
        Self { api: self.api.in_vhost(vhost), json: self.json, has_vhost_flag: true }
    }

    /// Returns the client for the routes outside the admin API.
    pub(super) fn api(&self) -> &Api {
        &self.api
    }

    pub(super) fn get(&self, path: &str) -> Result<Value, FatalError> {
        self.api.get_json(&full(path))
    }

    /// Fetches and prints an object without a `Value`, which rounds long decimals and integers above 64 bits.
    pub(super) fn show_exactly<T: DeserializeOwned>(
        &self,
        path: &str,
        format: impl FnOnce(&T) -> Vec<String>,
    ) -> Result<Exit, FatalError> {
        self.print_exactly(&self.api.read_json::<Box<RawValue>>(self.api.get(&full(path)).call())?, format)
    }

    /// Like [`Self::show`], for a response whose numbers must keep every digit.
    pub(super) fn print_exactly<T: DeserializeOwned>(
        &self,
        response: &RawValue,
        format: impl FnOnce(&T) -> Vec<String>,
    ) -> Result<Exit, FatalError> {
        if self.json {
            return print_lines([one_line(response)]);
        }
        print_lines(format(&serde_json::from_str(response.get()).map_err(invalid_response)?))
    }

    /// Like [`Self::get`], but returns `None` for status 404.
    pub(super) fn find(&self, path: &str) -> Result<Option<Value>, FatalError> {
        self.api.find_json(&full(path))
    }

    pub(super) fn post(&self, path: &str, body: &impl Serialize) -> Result<Value, FatalError> {
        self.send(self.api.post(&full(path)), body)
    }

    /// Like [`Self::post`], and also returns whether the object is new.
    pub(super) fn create(&self, path: &str, body: &Value) -> Result<(Value, bool), FatalError> {
        let sent = self.api.post(&full(path)).content_type("application/json").send(body.to_string());
        let is_new = sent.as_ref().is_ok_and(|response| response.status() == 201);
        Ok((self.api.read_reply(sent)?, is_new))
    }

    /// Sends a POST request without a body.
    pub(super) fn trigger(&self, path: &str) -> Result<Value, FatalError> {
        self.api.read_reply(self.api.post(&full(path)).send_empty())
    }

    pub(super) fn put(&self, path: &str, body: &Value) -> Result<Value, FatalError> {
        self.send(self.api.put(&full(path)), body)
    }

    pub(super) fn patch(&self, path: &str, body: &Value) -> Result<Value, FatalError> {
        self.send(self.api.patch(&full(path)), body)
    }

    pub(super) fn delete(&self, path: &str) -> Result<Value, FatalError> {
        self.api.read_reply(self.api.delete(&full(path)).call())
    }

    pub(super) fn delete_with(&self, path: &str, body: &Value) -> Result<Value, FatalError> {
        self.send(self.api.delete(&full(path)).force_send_body(), body)
    }

    /// Sends a JSON body, and parses the response.
    pub(super) fn send(
        &self,
        request: RequestBuilder<WithBody>,
        body: &impl Serialize,
    ) -> Result<Value, FatalError> {
        let body = serde_json::to_string(body).map_err(FatalError::usage)?;
        self.api.read_reply(request.content_type("application/json").send(body))
    }

    /// Prints `response` as JSON, or else the lines that `format` returns.
    pub(super) fn print(
        &self,
        response: &Value,
        format: impl FnOnce() -> Result<Vec<String>, FatalError>,
    ) -> Result<Exit, FatalError> {
        print_lines(if self.json { vec![response.to_string()] } else { format()? })
    }

    /// Like [`Self::print`], and passes the response to `format` as a model.
    pub(super) fn show<T: Model>(
        &self,
        response: &Value,
        format: impl FnOnce(&T) -> Vec<String>,
    ) -> Result<Exit, FatalError> {
        self.print(response, || Ok(format(&decode(response)?)))
    }

    /// Prints `response` as JSON, or else a line that describes the change.
    pub(super) fn report(&self, response: &Value, summary: String) -> Result<Exit, FatalError> {
        self.print(response, || Ok(vec![summary]))
    }

    /// Fetches one object and prints its fields, one per line.
    pub(super) fn describe<T: Model>(
        &self,
        segments: &[&str],
        fields: &[&Columns<T>],
    ) -> Result<Exit, FatalError> {
        self.show(&self.get(&path(segments))?, |object: &T| details(object, &fields.concat()))
    }

    /// Like [`Self::describe`], for an object that the API returns only as a row of a list.
    pub(super) fn describe_row<T: Model>(
        &self,
        noun: &str,
        name: &str,
        fields: &[&Columns<T>],
    ) -> Result<Exit, FatalError> {
        let list = self.get(&format!("{noun}s"))?;
        let row = find_row(rows(&list), |row: &Named| row.name == name)?;
        let row = row.ok_or_else(|| FatalError::failed(format!("{noun} {name:?} does not exist")))?;
        self.show(row, |row: &T| details(row, &fields.concat()))
    }

    /// Fetches a list and prints its rows as a table.
    pub(super) fn list<T: Model>(&self, path: &str, columns: &Columns<T>) -> Result<Exit, FatalError> {
        let response = self.get(path)?;
        self.print(&response, || {
            let note =
                "There are too many rows to list or sort them all. Narrow the list with a name pattern.";
            let note = decode::<Paging>(&response)?.partial.then(|| note.to_owned());
            Ok(table(&decode_all::<T>(rows(&response))?, columns).into_iter().chain(note).collect())
        })
    }

    /// Like [`Self::list`], with the order, length and vhosts that `options` select.
    /// `vhost` fills the column that `--all-vhosts` adds.
    pub(super) fn list_with<T: Model>(
        &self,
        path: &str,
        columns: &Columns<T>,
        vhost: fn(&T) -> Value,
        options: &ListOptions,
    ) -> Result<Exit, FatalError> {
        if options.all_vhosts && self.has_vhost_flag {
            return Err(FatalError::usage("--all-vhosts cannot be used with --vhost"));
        }
        let max = options.max.map(|max| max.to_string());
        let query = [
            ("all_vhosts", flag(options.all_vhosts)),
            ("sort", options.sort.as_deref()),
            ("max", max.as_deref()),
        ];
        let needs_vhost = options.all_vhosts && !columns.iter().any(|(heading, ..)| *heading == "vhost");
        let vhost: Option<Column<T>> = needs_vhost.then_some(("vhost", vhost, Format::Left));
        self.list(&with_query(path, &query), &[vhost.as_slice(), columns].concat())
    }
}

/// A row of any list of named objects.
#[derive(Default, Serialize, Deserialize)]
struct Named {
    name: String,
}

/// Joins and escapes the segments of a path.
pub(super) fn path(segments: &[&str]) -> String {
    Vec::from_iter(segments.iter().copied().map(segment)).join("/")
}

/// Returns the value of a boolean query parameter.
pub(super) fn flag(is_set: bool) -> Option<&'static str> {
    is_set.then_some("true")
}

/// Removes the members that are null, so that the server applies its defaults or keeps the current values.
pub(super) fn without_nulls(mut body: Value) -> Value {
    if let Some(members) = body.as_object_mut() {
        members.retain(|_, value| !value.is_null());
    }
    body
}

fn full(path: &str) -> String {
    format!("/admin/v1/{path}")
}
