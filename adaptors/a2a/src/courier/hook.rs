//! A request to an agent's web hook: posted with what stands beside it on a queue, signed. What comes back is what the agent says; one
//! that says nothing answers later, like any agent on a queue.

use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use bytes::Bytes;
use framegate_adaptor_api::post::{Answer, Secret, sign};
use framegate_frame::names::{DATACONTENTTYPE, ID};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::carry::{Errand, Failure, is_stream, too_large, whole};
use super::events::Events;
use crate::clock::now_ms;
use crate::desk::{Hook, Said};
use crate::limits::REQUEST_BYTES_MAX;

/// What a header with an attribute cannot hold as it is (`CloudEvents` over HTTP 3.1.3.2).
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'%');

impl Errand {
    /// Posts the request and passes on what comes back.
    pub(super) async fn deliver(&self, hook: &Hook) -> Result<(), Failure> {
        let body = self.frame.data_bytes();
        let mut headers = self.attributes();
        if let Ok(secret) = Secret::parse(&hook.secret) {
            let id = self.frame.attr(ID).unwrap_or_default();
            sign(&mut headers, [&secret], id, now_ms() / 1000, &body);
        }
        let mut answer = self.send(&headers, body).await?;
        let status = answer.status;
        if matches!(status, 408 | 425 | 429 | 500..) {
            return Err(Failure::busy(&answer));
        }
        if !(200..300).contains(&status) {
            return Err(Failure::Lost(format!("status {status}")));
        }
        if is_stream(&answer) {
            return self.hear(&mut answer).await;
        }
        let said = whole(&mut answer).await?.ok_or_else(too_large)?;
        let kind = answer.headers.get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
        if !said.is_empty() {
            // an agent that answers with plain content has said all
            let done = matches!(Said::read(kind, &said), Said::Plain(_));
            self.say(&said, kind.unwrap_or("text/plain"), done).await;
        }
        Ok(())
    }

    /// Passes on a stream of words. The last one of plain content ends the answer.
    async fn hear(&self, answer: &mut Answer) -> Result<(), Failure> {
        let (mut events, mut plain) = (Events::default(), false);
        while let Some(bytes) = answer.data().await {
            let all = events.push(&bytes?, REQUEST_BYTES_MAX);
            for said in all.ok_or_else(|| Failure::Lost("an event is too large".to_owned()))? {
                let said = Bytes::from(said);
                plain |= matches!(Said::read(None, &said), Said::Plain(_));
                self.say(&said, "text/plain", false).await;
            }
        }
        if plain {
            self.say(b"", "text/plain", true).await;
        }
        Ok(())
    }

    /// The request's attributes as headers, in the way of `CloudEvents` over HTTP.
    fn attributes(&self) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in self.frame.attrs() {
            let name = if name == DATACONTENTTYPE { "content-type".to_owned() } else { format!("ce-{name}") };
            if let (Ok(name), Ok(value)) = (HeaderName::try_from(name), HeaderValue::try_from(escaped(value)))
            {
                headers.insert(name, value);
            }
        }
        headers
    }
}

fn escaped(value: &str) -> String {
    utf8_percent_encode(value, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_written_as_headers_can_hold_them() {
        assert_eq!(escaped("a/b:c \"%\u{20ac}"), "a/b:c%20%22%25%E2%82%AC");
    }
}
