//! Handles the messages of a connected client: subscriptions, sign-in and client events.

use std::sync::Arc;
use std::time::Duration;

use framegate_adaptor_api::broker::{BrokerError, ConsumerId, Request, RequestId, Subscribe, feed};
use framegate_adaptor_api::session::{
    Held, SUBSCRIPTIONS_MAX, SessionContext, SubscriptionBudget, SubscriptionCharge,
};
use framegate_adaptor_api::util::rate_limit::RateLimiter;
use framegate_adaptor_api::{FrameAdaptor, Outbound, ServerState};
use serde::Deserialize;
use serde_json::json;

use super::{close_with_error, delivery};
use crate::NAME;
use crate::app::App;
use crate::channel::{Channel, ChannelKind, USER_PREFIX};
use crate::limits::{CHANNELS_MAX, NAME_BYTES_MAX, SUBSCRIPTION_BYTES};
use crate::membership::{Membership, Scope, SubscriptionId};
use crate::message::{ClientError, ClientMessage, channel_event, code, send, send_event, unquote};
use crate::socket::{Notice, Socket};
use crate::user::{self, User};
use crate::webhook::{ClientEvent, EventKind};

/// The data of `pusher:subscribe` and `pusher:unsubscribe`.
#[derive(Deserialize)]
struct ChannelRequest {
    channel: String,
    auth: Option<String>,
    channel_data: Option<String>,
}

#[derive(Deserialize)]
struct SignIn {
    auth: String,
    user_data: String,
}

struct Subscription {
    consumer: ConsumerId,
    channel: Channel,
    event_opening: String,
    /// Set in a presence channel.
    member: Option<User>,
    /// Set once the broker has started the subscription, unless it is to a user's own channel.
    id: Option<SubscriptionId>,
    is_confirmed: bool,
    /// Set in a cache channel until the first event arrives or the replay ends.
    awaits_cached: bool,
    _charge: Option<SubscriptionCharge>,
}

fn subscription_bytes(member: Option<&User>) -> usize {
    SUBSCRIPTION_BYTES + member.map_or(0, User::bytes)
}

/// Dropping a client removes it from its channels.
pub(super) struct Client {
    app: Arc<App>,
    membership: Arc<Membership>,
    scope: Scope,
    socket: Arc<Socket>,
    adaptor: Arc<dyn FrameAdaptor>,
    state: ServerState,
    budget: SubscriptionBudget,
    /// Sorted by consumer.
    subscriptions: Vec<Subscription>,
    user: Option<User>,
    client_event_rate: RateLimiter,
    last_consumer: u32,
    last_request: u64,
}

impl Client {
    pub(super) fn new(context: &SessionContext, app: &Arc<App>, socket: &Arc<Socket>) -> Self {
        let membership = context.state().get::<Membership>();
        membership.add_socket(socket);
        Self {
            app: Arc::clone(app),
            membership,
            scope: app.scope(&context.vhost),
            socket: Arc::clone(socket),
            adaptor: context.adaptors.resolve(NAME),
            state: context.state().clone(),
            budget: SubscriptionBudget::new(context).for_anonymous(),
            subscriptions: Vec::new(),
            user: None,
            client_event_rate: RateLimiter::per_second(app.settings.client_events_per_second().into()),
            last_consumer: 0,
            last_request: 0,
        }
    }

    pub(super) fn handle(&mut self, input: &[u8], out: &mut Outbound) -> Result<(), ClientError> {
        let message: ClientMessage<'_> = serde_json::from_slice(input)?;
        let data = message.data.map_or("null".into(), unquote);
        match message.event.as_str() {
            "pusher:ping" => send_event("pusher:pong", &json!({}), out),
            "pusher:pong" => {}
            "pusher:subscribe" => {
                let request: ChannelRequest = serde_json::from_str(&data)?;
                if let Err(error) = self.subscribe(&request, out) {
                    refuse_subscription(&request.channel, &error, out);
                }
            }
            "pusher:unsubscribe" => {
                let request: ChannelRequest = serde_json::from_str(&data)?;
                if let Some(index) = self.index_of_channel(&request.channel) {
                    self.unsubscribe(index, out);
                }
            }
            "pusher:signin" => {
                let request: SignIn = serde_json::from_str(&data)?;
                self.sign_in(&request, out).map_err(|reason| {
                    ClientError::new(code::UNAUTHORIZED, format!("cannot sign in: {reason}"))
                })?;
            }
            event if event.starts_with("client-") => {
                self.publish(event, message.channel.as_deref().unwrap_or_default(), &data, out)
                    .map_err(|reason| ClientError::new(code::CLIENT_EVENT_REJECTED, reason))?;
            }
            event => {
                return Err(
                    format!("unknown event '{event:.80}': a client event must start with 'client-'").into()
                );
            }
        }
        Ok(())
    }

    fn subscribe(&mut self, request: &ChannelRequest, out: &mut Outbound) -> Result<(), ClientError> {
        let channel = self.app.channel(&request.channel)?;
        // A library repeats the request if the page subscribes again before the confirmation has arrived.
        if self.index_of_channel(&channel.name).is_some() {
            return Ok(());
        }
        let member = self
            .authorize(&channel, request)
            .map_err(|reason| ClientError::new(code::UNAUTHORIZED, reason))?;
        if self.subscriptions.len() >= CHANNELS_MAX {
            return Err(format!("a connection is limited to {CHANNELS_MAX} channels").into());
        }
        let charge = self.charge(subscription_bytes(member.as_ref())).map_err(|error| error.to_string())?;
        self.last_consumer = self
            .last_consumer
            .checked_add(1)
            .ok_or_else(|| "the connection has subscribed too often".to_owned())?;
        let consumer = ConsumerId(self.last_consumer);
        let awaits_cached = channel.is_cache();
        let from = if awaits_cached { feed::From::Last(1) } else { feed::From::Latest };
        out.subscribe.push((consumer, Subscribe::new([channel.topic.clone()], from)));
        if self.subscriptions.len() == self.subscriptions.capacity() {
            // Most connections have few channels, and doubling would waste much of the list.
            self.subscriptions.reserve_exact(1 + self.subscriptions.len() / 8);
        }
        self.subscriptions.push(Subscription {
            consumer,
            event_opening: delivery::opening(&channel),
            channel,
            member,
            id: None,
            is_confirmed: false,
            awaits_cached,
            _charge: charge,
        });
        Ok(())
    }

    /// Charges a new subscription to the shared budget, once the connection has used its own allowance.
    fn charge(&self, bytes: usize) -> Result<Option<SubscriptionCharge>, BrokerError> {
        let used: usize =
            self.subscriptions.iter().map(|other| subscription_bytes(other.member.as_ref())).sum();
        (used + bytes > SUBSCRIPTIONS_MAX * SUBSCRIPTION_BYTES).then(|| self.budget.charge(bytes)).transpose()
    }

    /// Checks that the backend has allowed a subscription. Returns the member if it is to a presence channel.
    fn authorize(&self, channel: &Channel, request: &ChannelRequest) -> Result<Option<User>, String> {
        if channel.kind == ChannelKind::Public {
            return Ok(None);
        }
        if channel.kind == ChannelKind::User {
            let is_own = channel.name.strip_prefix(USER_PREFIX) == self.user.as_ref().map(User::id);
            return if is_own {
                Ok(None)
            } else {
                Err("the connection has not signed in as this user".to_owned())
            };
        }
        let channel_data = request.channel_data.as_deref().filter(|data| !data.is_empty());
        let signed = match channel_data {
            Some(data) => format!("{}:{}:{data}", self.socket.id, channel.name),
            None => format!("{}:{}", self.socket.id, channel.name),
        };
        self.app.verifier.check_auth(request.auth.as_deref().unwrap_or_default(), &signed)?;
        match (channel.kind, channel_data, &self.user) {
            (ChannelKind::Presence, Some(data), _) => user::from_channel_data(data).map(Some),
            (ChannelKind::Presence, None, Some(user)) => Ok(Some(user.clone())),
            (ChannelKind::Presence, None, None) => {
                Err("channel_data is missing, and no user is signed in".to_owned())
            }
            _ => Ok(None),
        }
    }

    /// Joins the channel once the broker delivers its events, so that a backend can answer a webhook with an event.
    pub(super) fn finish_subscribe(
        &mut self,
        consumer: ConsumerId,
        result: Result<(), BrokerError>,
        out: &mut Outbound,
    ) {
        let Some(index) = self.index_of(consumer) else { return };
        let subscription = &mut self.subscriptions[index];
        match result {
            // Neither the HTTP API nor webhooks report the channels of signed-in users.
            Ok(()) if subscription.channel.kind == ChannelKind::User => self.confirm(index, &[], out),
            Ok(()) => {
                let Subscription { channel, member, .. } = subscription;
                let id =
                    self.membership.join(&self.scope, &channel.name, member.as_ref(), &self.socket, consumer);
                subscription.id = Some(id);
                // The owner answers its own clients at once. On a mirror, events must wait for the answer.
                self.send_notices(out);
                if let Some(index) = self.index_of(consumer)
                    && !self.subscriptions[index].is_confirmed
                {
                    out.pause_feed(consumer);
                }
            }
            Err(error @ BrokerError::Forbidden { .. }) => {
                self.refuse(index, &ClientError::new(code::UNAUTHORIZED, error.to_string()), out);
            }
            Err(error) => self.refuse(index, &error.to_string().into(), out),
        }
    }

    fn confirm(&mut self, index: usize, users: &[User], out: &mut Outbound) {
        let Subscription { consumer, channel, member, is_confirmed, .. } = &mut self.subscriptions[index];
        let data = if member.is_some() { user::member_list(users) } else { "{}".to_owned() };
        send(channel_event("pusher_internal:subscription_succeeded", &channel.name, &data), out);
        *is_confirmed = true;
        out.resume_feed.push(*consumer);
    }

    fn refuse(&mut self, index: usize, error: &ClientError, out: &mut Outbound) {
        refuse_subscription(&self.subscriptions[index].channel.name, error, out);
        self.unsubscribe(index, out);
    }

    fn unsubscribe(&mut self, index: usize, out: &mut Outbound) {
        let subscription = self.subscriptions.remove(index);
        out.unsubscribe.push(subscription.consumer);
        if let Some(id) = subscription.id {
            self.membership.leave(&self.scope, id);
        }
    }

    fn sign_in(&mut self, request: &SignIn, out: &mut Outbound) -> Result<(), String> {
        self.app
            .verifier
            .check_auth(&request.auth, &format!("{}::user::{}", self.socket.id, request.user_data))?;
        let user = user::from_user_data(&request.user_data, &self.state)?;
        match &self.user {
            None => self.membership.sign_in(&self.scope, &user, &self.socket),
            Some(current) if current.id() == user.id() => {}
            Some(_) => return Err("the connection belongs to another user".to_owned()),
        }
        self.user = Some(user);
        send_event("pusher:signin_success", &json!({"user_data": request.user_data}), out);
        Ok(())
    }

    /// Publishes a client event to the other subscribers of its channel.
    fn publish(&mut self, event: &str, channel: &str, data: &str, out: &mut Outbound) -> Result<(), String> {
        if !self.app.settings.client_events {
            return Err("client events are off; set the app's client_events".to_owned());
        }
        let index =
            self.index_of_channel(channel).ok_or_else(|| format!("not subscribed to '{channel:.80}'"))?;
        let Subscription { channel, member, .. } = &self.subscriptions[index];
        if !matches!(channel.kind, ChannelKind::Private | ChannelKind::Presence) {
            return Err(format!(
                "'{}' is not an unencrypted private channel or a presence channel",
                channel.name
            ));
        }
        self.app.check_data_size(data)?;
        if !self.client_event_rate.try_acquire(1, Duration::from_millis(self.state.clock().now_ms())) {
            return Err(format!("the app's client_events_per_second is {}", self.client_event_rate.rate()));
        }
        let event = ClientEvent {
            channel: channel.name.to_string(),
            topic: channel.topic.to_string(),
            name: event.to_owned(),
            data: data.to_owned(),
            socket_id: self.socket.id.clone(),
            user_id: member.as_ref().map(|user| user.id().to_owned()),
        };
        let inbound = event.decode(&*self.adaptor).map_err(|error| error.to_string())?;
        let publish = inbound.into_topic_publish(channel.topic.clone()).into_ephemeral();
        // The permission and the schemas are checked now, so that no webhook reports a refused event.
        out.hold_publish(&mut Held::default(), &publish).map_err(|error| error.to_string())?;
        let is_valid = !out.violates_schema(&channel.topic, &publish);
        self.last_request += 1;
        out.request(RequestId(self.last_request), Request::Publish(publish));
        if is_valid {
            let report = || self.membership.report_client_event(&self.scope, event);
            self.app.webhooks.report_with(EventKind::ClientEvent, report);
        }
        Ok(())
    }

    /// Sends the notices whose subscriptions still exist.
    pub(super) fn send_notices(&mut self, out: &mut Outbound) {
        let Some(notices) = self.socket.take_notices() else {
            // Reconnecting gives the client the current members.
            return close_with_error(code::RECONNECT_LATER, "the client reads member events too slowly", out);
        };
        for (consumer, notice) in notices {
            let Some(index) = self.index_of(consumer) else { continue };
            match notice {
                Notice::Joined(users) => self.confirm(index, &users, out),
                Notice::Refused(reason) => self.refuse(index, &reason.into(), out),
                Notice::Event(event) => send(event, out),
            }
        }
    }

    pub(super) fn reason_to_reconnect(&self) -> Option<&'static str> {
        if self.app.is_retired() {
            return Some("the app's settings have changed");
        }
        self.membership.is_declined().then_some("the shard has a new owner")
    }

    /// Returns the start of the message for an event that has arrived, and whether it is the channel's cached event.
    pub(super) fn begin_event(&mut self, consumer: ConsumerId) -> Option<(&str, bool)> {
        let index = self.index_of(consumer)?;
        let subscription = &mut self.subscriptions[index];
        let is_cached = std::mem::take(&mut subscription.awaits_cached);
        Some((&subscription.event_opening, is_cached))
    }

    /// Reports a cache miss if a cache channel had no event to replay.
    pub(super) fn finish_replay(&mut self, consumer: ConsumerId) {
        let Some(index) = self.index_of(consumer) else { return };
        if std::mem::take(&mut self.subscriptions[index].awaits_cached) {
            let channel = &self.subscriptions[index].channel;
            self.socket
                .notify(consumer, Notice::Event(channel_event("pusher:cache_miss", &channel.name, "{}")));
            let report = || self.membership.report_cache_miss(&self.scope, &channel.name);
            self.app.webhooks.report_with(EventKind::CacheMiss, report);
        }
    }

    pub(super) fn is_signed_in(&self) -> bool {
        self.user.is_some()
    }

    fn index_of(&self, consumer: ConsumerId) -> Option<usize> {
        self.subscriptions.binary_search_by_key(&consumer, |subscription| subscription.consumer).ok()
    }

    fn index_of_channel(&self, name: &str) -> Option<usize> {
        self.subscriptions.iter().position(|subscription| subscription.channel.name == name)
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.membership.remove_socket(&self.socket);
        for id in self.subscriptions.drain(..).filter_map(|subscription| subscription.id) {
            self.membership.leave(&self.scope, id);
        }
        if let Some(user) = &self.user {
            self.membership.sign_out(&self.scope, user, &self.socket);
        }
    }
}

/// Sends the protocol's error, and then the event that `pusher-js` passes to the channel's own error handler.
fn refuse_subscription(channel: &str, error: &ClientError, out: &mut Outbound) {
    let channel = &channel[..channel.floor_char_boundary(NAME_BYTES_MAX)];
    let message = format!("cannot subscribe to '{channel}': {}", error.message);
    ClientError { code: error.code, message }.report(out);
    let (kind, status) =
        if error.code == Some(code::UNAUTHORIZED) { ("AuthError", 401) } else { ("SubscriptionError", 400) };
    let data = json!({"type": kind, "error": error.message, "status": status});
    send(channel_event("pusher:subscription_error", channel, &data.to_string()), out);
}
