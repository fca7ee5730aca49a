//! MessagePack and JSON transcoding.
