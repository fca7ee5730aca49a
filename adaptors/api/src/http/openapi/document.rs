//! The top-level OpenAPI document.

use serde_json::{Map, Value, json};

use super::Operation;

/// A builder for an OpenAPI 3.1 document.
#[derive(Debug, Clone, PartialEq)]
pub struct Document {
    json: Value,
}

/// Returns a reference to a schema added with [`Document::schemas`].
#[must_use]
pub fn schema(name: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{name}")})
}

impl Document {
    /// Creates an empty document with a relative server URL.
    #[must_use]
    pub fn new(title: &str, description: &str) -> Self {
        let info = json!({
            "title": title,
            "version": env!("CARGO_PKG_VERSION"),
            "description": description,
            "license": {"name": env!("CARGO_PKG_LICENSE"), "identifier": env!("CARGO_PKG_LICENSE")},
        });
        let servers = json!([{"url": "/"}]);
        Self {
            json: json!({"openapi": "3.1.0", "info": info, "servers": servers, "paths": {}, "components": {}}),
        }
    }

    /// Sets the alternative security schemes. If `optional`, anonymous requests are also allowed.
    #[must_use]
    pub fn security<const N: usize>(mut self, schemes: [(&str, Value); N], optional: bool) -> Self {
        let anonymous = optional.then(|| json!({}));
        let requirements = anonymous.into_iter().chain(schemes.iter().map(|(name, _)| json!({*name: []})));
        self.json["security"] = requirements.collect();
        self.json["components"]["securitySchemes"] = object(schemes);
        self
    }

    /// Adds named schemas, which [`schema`] can refer to.
    #[must_use]
    pub fn schemas<const N: usize>(mut self, schemas: [(&str, Value); N]) -> Self {
        for (name, schema) in schemas {
            self.json["components"]["schemas"][name] = schema;
        }
        self
    }

    /// Adds a named error response, which [`Operation::error_responses`] can refer to.
    #[must_use]
    pub fn error_response(mut self, name: &str, description: &str, media: &str, schema: Value) -> Self {
        let response = json!({"description": description, "content": {media: {"schema": schema}}});
        self.json["components"]["responses"][name] = response;
        self
    }

    /// Adds an operation. OpenAPI has no wildcard segments, so `{*name}` becomes `{name}`.
    pub fn add(&mut self, method: &str, path: &str, operation: Operation) {
        self.json["paths"][path.replace("{*", "{")][method.to_ascii_lowercase()] = operation.members.into();
    }

    /// Returns the document as JSON.
    #[must_use]
    pub fn json(&self) -> &Value {
        &self.json
    }
}

fn object<const N: usize>(members: [(&str, Value); N]) -> Value {
    members.into_iter().map(|(name, value)| (name.to_owned(), value)).collect::<Map<_, _>>().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_operations_by_path_and_method() {
        let description = "Error details";
        let mut document = Document::new("Toy", "A toy.")
            .security([("token", json!({"type": "http", "scheme": "bearer"}))], true)
            .schemas([("Thing", json!({"type": "object"}))])
            .error_response("Refused", description, "application/json", json!({"type": "string"}));
        let put = Operation::new("putThing", "Puts a thing")
            .path("name", "Name of the thing", json!({"type": "string"}))
            .query("force", "Overwrite an existing thing", json!({"type": "boolean"}))
            .body(true, [("application/json", schema("Thing"))])
            .response(201, "Created", [])
            .response_header(201, "Location", "URL of the thing", json!({"type": "string"}))
            .error_responses("Refused", &[400, 409]);
        document.add("PUT", "/things/{*name}", put);
        document.add("GET", "/things/{*name}", Operation::new("getThing", "Gets it").unauthenticated());

        let json = document.json();
        let put = &json["paths"]["/things/{name}"]["put"];
        assert_eq!(put["parameters"][1]["in"], "query");
        assert_eq!(put["requestBody"]["content"]["application/json"]["schema"], schema("Thing"));
        assert_eq!(put["responses"]["201"]["headers"]["Location"]["schema"]["type"], "string");
        assert_eq!(put["responses"]["409"]["$ref"], "#/components/responses/Refused");
        assert_eq!(json["paths"]["/things/{name}"]["get"]["security"], json!([]));
        assert_eq!(json["security"], json!([{}, {"token": []}]));
        assert_eq!(json["components"]["responses"]["Refused"]["description"], description);
        assert_eq!(json["components"]["schemas"]["Thing"]["type"], "object");
    }
}
