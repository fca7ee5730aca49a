//! The Rust programs that the documentation of 0.1.4 shows. Never edit them: if one breaks, fix the product.
//!
//! Several examples register the protocol `chat`, so the tests leave out all but one of them.

#![allow(unused)]

mod authenticator;
mod layer;

mod examples {
    mod lines;
    mod logger;
    mod redis;
    mod sequence;
    mod syslog;
}

mod manual {
    mod backend;
    mod codec;
    mod compliance;
    mod embedding;
    #[cfg(not(test))]
    mod session;
}

mod rustdoc {
    mod adaptor_api;
    mod client;
    mod frame;
    mod server;
    mod storage;
}
