//! The topic engine `memory`, whose records end with the server's process.

use std::sync::Arc;

use framegate_engine::memory::MemoryEngine;
use framegate_engine::{EnginePlugin, inventory};

inventory::submit! { EnginePlugin::new("memory", |_| Ok(()), |_| Ok(Arc::new(MemoryEngine::new()))) }
