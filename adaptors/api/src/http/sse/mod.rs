//! Server-Sent Events (WHATWG HTML, section 9.2): encoding, parsing and streaming responses.
//!
//! ```
//! use framegate_adaptor_api::http::sse::{Event, Parser};
//!
//! let bytes = Event::new().id("7").encode(b"one\ntwo");
//! assert_eq!(bytes, "id: 7\ndata: one\ndata: two\n\n");
//!
//! let events = Parser::new(1024).push(&bytes).unwrap();
//! assert_eq!(events[0].data, b"one\ntwo");
//! ```

mod encode;
pub(crate) mod event_source;
mod parse;
pub(crate) mod response;

pub use encode::{Event, put_retry};
pub use parse::{EventTooLarge, ParsedEvent, Parser};
pub use response::{is_event_stream, keep_alive, response, unbuffered_response};
