//! Publishes to the target, reads its confirms, and sets aside the messages that it will never accept.

use std::task::{Context, Poll};
use std::time::Duration;

use framegate_adaptor_api::{FrameAdaptor as _, WireRef};
use framegate_broker::routes::relay::{AS_PUBLISHED, Location};

use super::Pump;
use crate::adaptor::Amqp;
use crate::client::confirm_timer::Awaited;
use crate::client::connection::{Closed, Connection, Input};
use crate::client::endpoints::declare;
use crate::client::original::{adapt, repair_name};
use crate::client::vhost_token;
use crate::codec::{Method, Short, properties_bytes_max};

/// The longest delay before a refused message is retried. Each attempt can leave a copy in a remote
/// dead-letter queue, or in a topic engine.
const REFUSAL_DELAY_MAX: Duration = Duration::from_secs(30);
/// The same for a remote exchange, where each attempt leaves a copy in every queue that has space.
const REMOTE_EXCHANGE_DELAY_MAX: Duration = Duration::from_secs(600);
/// Publishing pauses while this much output is unwritten.
const OUTPUT_BYTES_MAX: usize = 256 * 1024;

impl Pump {
    pub(super) fn publish(&mut self) {
        // With `immediate`, this server puts the message into the declared queue, and keeps its address.
        let immediate = self.has_local_queue();
        let (Some(connection), target) = (&mut self.target.connection, &self.relay.target) else { return };
        while !connection.is_flow_stopped
            && connection.unsent_bytes() < OUTPUT_BYTES_MAX
            && let Some(message) = self.window.send()
        {
            if self.is_loopback && vhost_token::would_return(message, target) {
                return self.block(vhost_token::CYCLE.to_owned());
            }
            let keeps_address = immediate && !target.has_own_key;
            // Dead letters are routed by the key, so it must still match the wildcards that it did.
            let new_exchange = repair_name(&message.exchange);
            let new_key = repair_name(&message.key);
            let replaced_key = (keeps_address && new_key.is_some()).then_some(&message.key[..]);
            let from_topic = target.is_topic().then_some(&message.key[..]);
            let adapted = adapt(&message.properties, connection.user.as_deref(), replaced_key, from_topic);
            let properties = adapted.as_deref().unwrap_or(&message.properties);
            if properties.len() > properties_bytes_max(connection.frame_max) {
                let reason = format!(
                    "{} bytes of properties do not fit a frame; raise its frame limit",
                    properties.len()
                );
                if self.reject(&reason) {
                    // The relay's sequence numbers now differ from the target's.
                    return self.lose_target(reason.into());
                }
                return self.block(reason);
            }
            let (exchange, routing_key) = if keeps_address {
                (
                    Short(new_exchange.as_deref().unwrap_or(&message.exchange)),
                    Short(new_key.as_deref().unwrap_or(&message.key)),
                )
            } else {
                (
                    Short::text(if immediate { AS_PUBLISHED } else { target.exchange.as_str() }),
                    target.key.as_deref().map_or(Short(&message.key), Short::text),
                )
            };
            connection.send(&Method::BasicPublish {
                reserved_1: 0,
                exchange,
                routing_key,
                mandatory: true,
                immediate,
            });
            connection.send_content(properties, &message.body);
        }
    }

    /// Blocks the route at a message that cannot be published. Earlier ones are confirmed first, or they would be
    /// repeated.
    fn block(&mut self, reason: String) {
        self.window.undo_send();
        if !self.window.awaits_confirms() {
            self.lose_target(reason.into());
        }
    }

    /// Gives up on the message that the target will never accept, if it is known and the route is not a move.
    fn reject(&mut self, reason: &str) -> bool {
        let is_move = self.relay.until_empty && !self.relay.source.is_draining;
        let is_rejected = !is_move && self.window.reject_only_unanswered();
        if is_rejected {
            reason.clone_into(&mut self.rejection);
        }
        is_rejected
    }

    /// Starts to store the oldest message in the route's own vhost, if the target will never accept it.
    pub(super) fn set_aside(&mut self) {
        let Some((id, message)) = self.window.first_rejected().filter(|_| self.setting_aside.is_none())
        else {
            return;
        };
        let adapted = adapt(&message.properties, None, None, None);
        let decoded =
            Amqp.decode(WireRef::new(adapted.as_deref().unwrap_or(&message.properties), &message.body));
        let frame = decoded.map(|inbound| inbound.frame).map_err(|error| format!("cannot keep it: {error}"));
        let key = String::from_utf8_lossy(&message.key).into_owned();
        let relay = self.relay.clone();
        let reason = self.rejection.clone();
        let stored =
            async move { relay.set_aside(&key, &frame?, &reason).await.map_err(|error| error.to_string()) };
        self.setting_aside = Some((id, Box::pin(stored)));
    }

    pub(super) fn poll_setting_aside(&mut self, cx: &mut Context<'_>) -> bool {
        let Some((id, stored)) = &mut self.setting_aside else { return false };
        let Poll::Ready(result) = stored.as_mut().poll(cx) else { return false };
        self.window.end_rejection(*id, result.is_ok());
        self.setting_aside = None;
        if result.is_ok() {
            self.target.retry_delay = Duration::ZERO;
        }
        self.target.error = result.err().map(|error| format!("{}; {error}", self.rejection));
        self.acknowledge();
        true
    }

    pub(super) fn poll_target(&mut self, cx: &mut Context<'_>) -> bool {
        let Poll::Ready(result) = self.target.poll(cx, true) else { return false };
        if let Ok(Some(may_inspect)) = result {
            self.may_inspect_target = may_inspect;
            self.locate();
        }
        if let Err(closed) = result.and_then(|_| self.read_target()) {
            self.lose_target(closed);
        }
        self.acknowledge();
        true
    }

    pub(super) fn lose_target(&mut self, closed: Closed) {
        if closed.is_final_refusal() {
            self.reject(&closed.reason);
        }
        self.window.lose_target();
        if closed.is_refusal() && !closed.is_final_refusal() && !self.relay.target.exchange.is_empty() {
            self.window.expect_bindings();
        }
        self.target.fail(closed.reason);
        self.returned = 0;
    }

    fn read_target(&mut self) -> Result<(), Closed> {
        let Some(connection) = &mut self.target.connection else { return Ok(()) };
        let first_timeout = connection.timeout();
        while let Some(input) = connection.next()? {
            match input {
                Input::Method(Method::BasicAck { delivery_tag, multiple }) => {
                    let confirmed = self.window.answer(delivery_tag, multiple, true);
                    self.confirm_timer.on_confirm(first_timeout);
                    let skipped = confirmed.min(self.returned);
                    self.returned -= skipped;
                    self.counts = (self.counts.0 + confirmed - skipped, self.counts.1 + skipped);
                    self.target.retry_delay = Duration::ZERO;
                    self.target.error.take_if(|_| confirmed > 0);
                }
                Input::Method(Method::BasicNack { delivery_tag, multiple, .. }) => {
                    self.window.refuse(delivery_tag, multiple);
                    self.target.error =
                        Some("the broker refused a message; its queue may be full".to_owned());
                }
                // The confirm that follows must not count. The next connection looks for the queue again.
                Input::Method(Method::BasicReturn { .. }) if self.relay.target.exchange.is_empty() => {
                    return Err("the queue does not exist".to_owned().into());
                }
                Input::Method(Method::BasicReturn { .. }) if self.window.keep_returned() => {
                    self.target.error = Some("no binding of the exchange matches yet".to_owned());
                }
                Input::Method(Method::BasicReturn { .. }) => self.returned += 1,
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns whether the target is a queue of this server.
    fn has_local_queue(&self) -> bool {
        let target = &self.relay.target;
        self.target.connection.as_ref().is_some_and(|connection| connection.user.is_none())
            && target.exchange.is_empty()
            && target.key.is_some()
    }

    /// Keeps a local queue with `x-expires` from being deleted while its source is drained into it.
    fn renew_target(&mut self) {
        if self.relay.until_empty
            && self.may_inspect_target
            && self.has_local_queue()
            && let (Some(connection), Some(queue)) = (&mut self.target.connection, &self.relay.target.key)
            && connection.blocker().is_none()
        {
            connection.send(&declare(queue, true));
        }
    }

    /// Sends the messages again on a new connection if a confirm is overdue. A target that blocks publishers owes none.
    fn check_confirms(&mut self, elapsed: Duration) {
        let Some(connection) = &self.target.connection else { return };
        let sequence = self.window.oldest_unanswered().filter(|_| connection.blocker().is_none());
        let awaited = sequence.map(|sequence| Awaited { sequence, unsent_bytes: connection.unsent_bytes() });
        if let Some(timeout) = self.confirm_timer.tick(awaited, elapsed, connection.timeout()) {
            let seconds = timeout.as_secs();
            self.lose_target(format!("the broker did not confirm a message within {seconds} s").into());
        }
    }

    pub(super) fn tick_target(&mut self, elapsed: Duration) {
        // A queue of this server keeps no copy of a message that it refuses.
        let delay_max = match self.relay.target.location {
            _ if self.has_local_queue() => Duration::ZERO,
            Location::Remote(_) if !self.relay.target.exchange.is_empty() => REMOTE_EXCHANGE_DELAY_MAX,
            _ => REFUSAL_DELAY_MAX,
        };
        self.window.resume(elapsed, delay_max);
        if self.target.connection.is_some() {
            self.window.wait_for_bindings(elapsed);
        }
        // If messages are waiting, the error stays until one is confirmed.
        if self.target.connection.is_some() && self.window.is_empty() {
            self.target.error = None;
        }
        self.check_confirms(elapsed);
        self.renew_target();
        if let Some(Err(closed)) = self.target.connection.as_mut().map(Connection::keep_alive) {
            self.lose_target(closed);
        }
    }
}
