//! Keeps schemas in the key-value store of their vhost: the key is the name, and the value is the JSON of
//! [`Schema::to_stored`]. They have a namespace of their own.

use super::store;
use crate::limits::SCHEMAS_MAX;
use crate::shard::handlers::Shard;
use crate::shard::log::recovery::StartError;
use crate::types::error::BrokerError;
use crate::types::name::Name;
use crate::types::schema::Schema;

const NAMESPACE: &str = "framegate.schema";

/// Compiles the stored schemas, so that they apply to the first publish. Blocks.
pub(super) fn load(shard: &Shard) -> Result<(), StartError> {
    store::read_all(&shard.log, NAMESPACE, &|key, stored| {
        let compiler = shard.ctx.shared.schema_compiler.ok_or("the broker has no schema compiler")?;
        let schema = Schema::from_stored(&key.key, &serde_json::from_slice(stored)?, compiler)?;
        shard.ctx.shared.schemas.edit(&key.vhost, |set| _ = set.insert(schema.name().clone(), schema));
        Ok(())
    })?;
    Ok(())
}

/// Stores or deletes a schema, and returns whether one had this name.
pub(super) fn replace(
    shard: &mut Shard,
    vhost: &Name,
    name: Name,
    schema: Option<Schema>,
) -> Result<bool, BrokerError> {
    let current = shard.ctx.shared.schemas.of(vhost).unwrap_or_default();
    let existed = current.contains_key(&name);
    if schema.is_some() && !existed && current.len() >= SCHEMAS_MAX {
        return Err(BrokerError::Limit { what: "schemas per vhost", max: SCHEMAS_MAX as u64 });
    }
    store::write(shard, vhost, NAMESPACE, &name, schema.as_ref().map(Schema::to_stored))?;
    shard.ctx.shared.schemas.edit(vhost, |set| match schema {
        Some(schema) => _ = set.insert(name, schema),
        None => _ = set.remove(&name),
    });
    Ok(existed)
}
