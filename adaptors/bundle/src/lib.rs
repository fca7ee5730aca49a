//! Links the protocol plugins, which are the `framegate-` dependencies in the manifest.
//! Each plugin registers itself. The generated `use` lines keep the linker from dropping it.

include!(concat!(env!("OUT_DIR"), "/protocols.rs"));
