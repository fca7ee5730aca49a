//! Checks exchanges with the admin API against its OpenAPI document.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use serde_json::Value;

use crate::http::{self, Response};
use crate::{Gateway, Options};

/// The OpenAPI document of the admin API.
pub(crate) struct Document(Value);

impl Document {
    /// Returns the document of a server binary, which depends only on the plugins that are linked into it.
    ///
    /// It is read once per process, from a server that is started for the purpose. The test's own server may be
    /// stopping, need a login or count its connections.
    pub(crate) fn of(binary: &Path) -> Arc<Self> {
        static DOCUMENTS: Mutex<BTreeMap<PathBuf, Arc<Document>>> = Mutex::new(BTreeMap::new());
        let mut documents = DOCUMENTS.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(documents.entry(binary.to_owned()).or_insert_with(|| {
            let gateway =
                Gateway::start_with(Options { binary: Some(binary.to_owned()), ..Options::default() });
            let response = http::request(&gateway.address("http"), "GET", "/admin/v1/openapi.json", &[], b"");
            Arc::new(Self(response.expect_status(200).json()))
        }))
    }

    /// Checks the response, and also the JSON body of a request that succeeded.
    pub(crate) fn check(
        &self,
        method: &str,
        path: &str,
        body: &Value,
        response: &Response,
    ) -> Result<(), String> {
        let Some(operation) = self.operation(method, path) else {
            return if response.status >= 400 {
                Ok(())
            } else {
                Err("the route is not documented".to_owned())
            };
        };
        let documented = self.resolve(&operation["responses"][response.status.to_string()]);
        let media_type = response.header("content-type").unwrap_or_default();
        let schema = &documented["content"][media_type]["schema"];
        if !schema.is_object() {
            return Err(format!("this status is not documented with the type '{media_type}'"));
        }
        if media_type.ends_with("json") {
            self.validate(schema, &response.json())?;
        }
        if response.status >= 300 || body.is_null() {
            return Ok(());
        }
        let schema = &operation["requestBody"]["content"]["application/json"]["schema"];
        if !schema.is_object() {
            return Err("the request's body is not documented".to_owned());
        }
        self.validate(schema, body).map_err(|error| format!("in the request: {error}"))
    }

    fn operation(&self, method: &str, path: &str) -> Option<&Value> {
        let segments: Vec<_> = path.split('?').next().unwrap_or_default().split('/').collect();
        let matches = |template: &str| {
            template.split('/').count() == segments.len()
                && template
                    .split('/')
                    .zip(&segments)
                    .all(|(part, segment)| part.starts_with('{') || part == *segment)
        };
        let mut paths = self.0["paths"].as_object().expect("paths").iter();
        paths.find(|(template, _)| matches(template))?.1.get(method.to_lowercase())
    }

    fn resolve<'a>(&'a self, schema: &'a Value) -> &'a Value {
        match schema["$ref"].as_str() {
            Some(reference) => self.0.pointer(&reference[1..]).expect(reference),
            None => schema,
        }
    }

    /// Validates the keywords that the document uses. A member that is not documented is an error.
    fn validate(&self, schema: &Value, value: &Value) -> Result<(), String> {
        let schema = self.resolve(schema);
        if let Some(choices) = schema["anyOf"].as_array() {
            let results = choices.iter().map(|choice| self.validate(choice, value));
            return results.reduce(|first, second| second.or(first)).expect("a choice");
        }
        let has_type = match schema["type"].as_str() {
            Some("object") => value.is_object(),
            Some("array") => value.is_array(),
            Some("string") => value.is_string(),
            Some("boolean") => value.is_boolean(),
            Some("integer") => value.is_u64() || value.is_i64(),
            Some("number") => value.is_number(),
            Some(_) => value.is_null(),
            None => true,
        };
        if !has_type || schema["enum"].as_array().is_some_and(|allowed| !allowed.contains(value)) {
            return Err(format!("{value} does not match {schema}"));
        }
        for name in schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str) {
            value.get(name).ok_or_else(|| format!("{name} is missing"))?;
        }
        if let (Some(properties), Some(members)) = (schema["properties"].as_object(), value.as_object()) {
            for (name, member) in members {
                let schema = properties.get(name).ok_or_else(|| format!("{name} is not documented"))?;
                self.validate(schema, member).map_err(|error| format!("{name}: {error}"))?;
            }
        }
        value.as_array().into_iter().flatten().try_for_each(|item| self.validate(&schema["items"], item))
    }
}
