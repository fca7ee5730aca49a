//! The description of one HTTP method on one path.

use serde_json::{Map, Value, json};

/// A builder for an OpenAPI operation. Schemas use JSON Schema 2020-12.
#[derive(Debug, Clone, PartialEq)]
pub struct Operation {
    pub(super) members: Map<String, Value>,
}

impl Operation {
    /// Creates an operation. `id` must be unique within the document.
    #[must_use]
    pub fn new(id: &str, summary: &str) -> Self {
        let members = [("operationId", json!(id)), ("summary", json!(summary)), ("responses", json!({}))];
        Self { members: members.into_iter().map(|(name, value)| (name.to_owned(), value)).collect() }
    }

    /// Sets the description, in CommonMark.
    #[must_use]
    pub fn description(mut self, text: &str) -> Self {
        self.members.insert("description".to_owned(), text.into());
        self
    }

    /// Marks the operation as requiring no credentials.
    #[must_use]
    pub fn unauthenticated(mut self) -> Self {
        self.members.insert("security".to_owned(), json!([]));
        self
    }

    /// Adds a path parameter.
    #[must_use]
    pub fn path(self, name: &str, description: &str, schema: Value) -> Self {
        self.parameter(
            json!({"name": name, "in": "path", "required": true, "description": description, "schema": schema}),
        )
    }

    /// Adds an optional query parameter.
    #[must_use]
    pub fn query(self, name: &str, description: &str, schema: Value) -> Self {
        self.parameter(json!({"name": name, "in": "query", "description": description, "schema": schema}))
    }

    /// Adds a required query parameter.
    #[must_use]
    pub fn required_query(self, name: &str, description: &str, schema: Value) -> Self {
        self.parameter(
            json!({"name": name, "in": "query", "required": true, "description": description, "schema": schema}),
        )
    }

    /// Adds an optional query parameter whose value is JSON.
    #[must_use]
    pub fn json_query(self, name: &str, description: &str, schema: Value) -> Self {
        let content = json!({"application/json": {"schema": schema}});
        self.parameter(json!({"name": name, "in": "query", "description": description, "content": content}))
    }

    /// Adds an optional request header.
    #[must_use]
    pub fn header(self, name: &str, description: &str, schema: Value) -> Self {
        self.parameter(json!({"name": name, "in": "header", "description": description, "schema": schema}))
    }

    fn parameter(mut self, parameter: Value) -> Self {
        let parameters = self.members.entry("parameters").or_insert_with(|| json!([]));
        if let Value::Array(parameters) = parameters {
            parameters.push(parameter);
        }
        self
    }

    /// Sets the request body, with a schema for each media type.
    #[must_use]
    pub fn body<const N: usize>(mut self, required: bool, content: [(&str, Value); N]) -> Self {
        let body = json!({"required": required, "content": media(content)});
        self.members.insert("requestBody".to_owned(), body);
        self
    }

    /// Adds a response, with a schema for each media type. Empty `content` means no body.
    #[must_use]
    pub fn response<const N: usize>(
        mut self,
        status: u16,
        description: &str,
        content: [(&str, Value); N],
    ) -> Self {
        let mut response = json!({"description": description});
        if N > 0 {
            response["content"] = media(content);
        }
        self.members["responses"][status.to_string()] = response;
        self
    }

    /// Adds a header to a response that has already been added.
    #[must_use]
    pub fn response_header(mut self, status: u16, name: &str, description: &str, schema: Value) -> Self {
        let header = json!({"description": description, "schema": schema});
        self.members["responses"][status.to_string()]["headers"][name] = header;
        self
    }

    /// Uses the document's error response `name` for each of `statuses`.
    #[must_use]
    pub fn error_responses(mut self, name: &str, statuses: &[u16]) -> Self {
        for status in statuses {
            let response = json!({"$ref": format!("#/components/responses/{name}")});
            self.members["responses"][status.to_string()] = response;
        }
        self
    }
}

fn media<const N: usize>(content: [(&str, Value); N]) -> Value {
    content
        .into_iter()
        .map(|(media, schema)| (media.to_owned(), json!({"schema": schema})))
        .collect::<Map<_, _>>()
        .into()
}
