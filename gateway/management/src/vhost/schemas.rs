//! Reads and changes the JSON Schemas that payloads are validated against.

use framegate_broker::schema::{Schema, Schemas};
use serde_json::Value;

use crate::{Error, Role, VhostAdmin};

impl VhostAdmin {
    /// Returns a schema with its counts, in the JSON form of the admin API.
    pub fn schema(&self, name: &str) -> Result<Value, Error> {
        let schema = self.schema_store().get(name).ok_or_else(|| self.unknown_schema(name))?;
        Ok(self.describe_schema(&schema))
    }

    /// Creates or replaces a schema, and returns whether it is new. This needs [`Role::PolicyMaker`].
    pub async fn put_schema(&self, schema: Schema) -> Result<bool, Error> {
        self.caller.require(Role::PolicyMaker)?;
        let store = self.schema_store();
        let name = schema.name().clone();
        self.logged("set schema", &name, async move { store.put(schema).await }).await
    }

    /// Deletes a schema. This needs [`Role::PolicyMaker`].
    pub async fn delete_schema(&self, name: &str) -> Result<(), Error> {
        self.caller.require(Role::PolicyMaker)?;
        let store = self.schema_store();
        let schema = name.to_owned();
        let unknown = self.unknown_schema(name);
        let change = async move { store.delete(&schema).await?.then_some(()).ok_or(unknown) };
        self.logged("delete schema", name, change).await
    }

    pub(crate) fn schemas(&self) -> Vec<Value> {
        self.schema_store().list().iter().map(|schema| self.describe_schema(schema)).collect()
    }

    fn schema_store(&self) -> Schemas {
        self.client.broker.admin().schemas(self.name())
    }

    fn unknown_schema(&self, name: &str) -> Error {
        Error::not_found(format!("schema {name:?} does not exist in vhost '{}'", self.name()))
    }

    fn describe_schema(&self, schema: &Schema) -> Value {
        let mut entry = schema.to_json();
        entry["vhost"] = self.name().as_str().into();
        entry["check_formats"] = entry["check_formats"].as_bool().unwrap_or(true).into();
        entry["types"] = schema.types().into();
        entry["checked"] = schema.checked().into();
        entry["invalid"] = schema.invalid().into();
        entry
    }
}
