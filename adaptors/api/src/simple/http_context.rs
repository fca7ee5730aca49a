//! What a plugin's HTTP routes and tasks need in order to publish.

use std::collections::VecDeque;

use axum::body::Body;
use axum::http::{HeaderMap, StatusCode};
use bytes::Bytes;
use framegate_broker::internal::{BadInput, Reason};
use framegate_broker::{AMQ_TOPIC, BrokerError, Name, Principal, Published};
use serde::de::DeserializeOwned;

use super::action::{Action, Outgoing};
use super::adaptor::SimpleAdaptor;
use super::commands::{Packet, Pushed};
use super::event::Failure;
use super::{Command, read_settings};
use crate::FrameAdaptor;
use crate::dedup::Publisher;
use crate::http::{BodyError, Client, HttpContext, HttpError, read_body};

impl HttpContext {
    /// Publishes as the listener's `anonymous_user`, and returns once the message is durable. Without that user, it works only
    /// while the server admits anonymous clients.
    ///
    /// # Errors
    /// Fails if there is no such user, if `command` does not publish, or if the broker refuses the message. It does not wait
    /// while publishers are blocked.
    ///
    /// # Examples
    ///
    /// ```
    /// use framegate_adaptor_api::axum::{body::Body, extract::State, http::HeaderMap};
    /// use framegate_adaptor_api::prelude::*;
    ///
    /// async fn receive(State(context): State<HttpContext>, headers: HeaderMap, body: Body) -> Result<(), HttpError> {
    ///     let body = context.body(&headers, body, 64 * 1024).await?;
    ///     let id = headers.get("x-delivery").map_or(&[][..], |id| id.as_bytes());
    ///     context.publish(Command::publish("deliveries", &body).once(id)).await?;
    ///     Ok(())
    /// }
    /// ```
    pub async fn publish(&self, command: Command<'_>) -> Result<Published, HttpError> {
        let client = self.client(&HeaderMap::new(), None).await?;
        let client = Client { principal: client.principal.with_protocol(self.listener.protocol), ..client };
        self.publish_as(&client, command).await
    }

    /// Like [`publish`](Self::publish), with the permissions of a client that [`client`](Self::client) has logged in.
    ///
    /// # Errors
    /// Fails if `command` does not publish, or if the broker refuses the message.
    pub async fn publish_as(&self, client: &Client, command: Command<'_>) -> Result<Published, HttpError> {
        let Client { principal, vhost, .. } = client;
        let publisher = Publisher { vhost, user: principal.name(), account: principal.account() };
        let message = self.check(command).map_err(|Failure { code, reason }| {
            let (status, problem) = match code {
                "too_large" => (StatusCode::PAYLOAD_TOO_LARGE, Reason::TooLarge),
                _ => (StatusCode::BAD_REQUEST, Reason::Invalid),
            };
            self.report(vhost, principal.name(), problem, reason.clone());
            HttpError::new(status, code, reason)
        })?;
        let publish = message.into_publish(publisher, self.listener.protocol, "")?;
        Ok(client.publish(publish).await?)
    }

    /// Reads a request's body, which counts against the server's memory budget until it is dropped.
    ///
    /// # Errors
    /// Fails if the body stalls, or exceeds `bytes_max` or `limits.message_bytes_max`. An oversized body is a listed problem.
    pub async fn body(&self, headers: &HeaderMap, body: Body, bytes_max: usize) -> Result<Bytes, HttpError> {
        let body = read_body(headers, body, bytes_max.min(self.message_bytes_max), &self.budget).await;
        if let Err(error @ BodyError::TooLarge { .. }) = &body {
            self.report(&self.vhost, &self.listener.user, Reason::TooLarge, error.to_string());
        }
        Ok(body?)
    }

    /// Reads `[protocols.NAME]` as the `settings` type of [`register_protocol!`](crate::register_protocol).
    ///
    /// # Errors
    /// Fails if the section does not fit `T`. The error has no details, because the client receives it.
    pub fn settings<T: DeserializeOwned>(&self) -> Result<T, HttpError> {
        read_settings(&self.settings).map_err(|_| {
            let detail = "the protocol's settings are missing or invalid";
            HttpError::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", detail)
        })
    }

    /// Lists a request for `topic` in `framegate problems` as `invalid`, and returns its response. `reason` continues the
    /// words "the request", as in `"has an invalid signature"`.
    #[must_use]
    pub fn refuse(&self, topic: &str, status: StatusCode, reason: &'static str) -> HttpError {
        let error = BrokerError::Invalid { what: "request", value: String::new(), reason };
        let exchange = Name::from_static(AMQ_TOPIC);
        let topic = Name::new(topic).unwrap_or_default();
        // The client has not logged in, so this only supplies the names.
        let user = Principal::new(self.listener.user.clone(), Vec::new(), Vec::new())
            .with_protocol(self.listener.protocol);
        self.broker.report_refusal_at(&user, &self.vhost, &error, &exchange, &topic);
        HttpError::new(status, "refused", format_args!("the request {reason}"))
    }

    fn check(&self, command: Command<'_>) -> Result<Outgoing, Failure> {
        let plain = SimpleAdaptor(self.listener.protocol);
        let adaptor: &dyn FrameAdaptor = match self.adaptors.get(self.listener.protocol) {
            Some(registered) => &**registered,
            None => &plain,
        };
        let actions = &mut VecDeque::new();
        let pushed = &mut Pushed::default();
        let action = Packet { adaptor, reply_address: None, actions, pushed }.check(command)?;
        match action {
            Action::Publish(message) if !message.lacks_reply_address => Ok(message),
            _ => {
                Err(Failure::new("invalid", "a route or a task can only publish, and cannot receive a reply"))
            }
        }
    }

    fn report(&self, vhost: &Name, user: &str, reason: Reason, detail: String) {
        self.broker.report_bad_input(
            vhost,
            Some(self.listener.name),
            self.listener.protocol,
            user,
            &BadInput { reason, detail, count: 1 },
        );
    }
}
