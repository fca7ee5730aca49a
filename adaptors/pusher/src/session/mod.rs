//! The life cycle of a WebSocket: selecting the app, logging in and closing.

mod client;
mod delivery;

use std::sync::Arc;
use std::time::Duration;

use framegate_adaptor_api::broker::{BrokerError, ConsumerId, Effect, FeedItem};
use framegate_adaptor_api::connections::{
    ConnectionDetails, ConnectionEnd, ConnectionHandle, Disconnect, DisconnectCause,
};
use framegate_adaptor_api::session::{
    Authenticator, Login, LoginError, Outbound, Progress, Session, SessionContext, SessionError, Subscribed,
    WebSocketRequest, Welcome,
};
use serde_json::json;

use self::client::Client;
use crate::WEBSOCKET_PREFIX;
use crate::app::{App, AppAuthenticator};
use crate::apps::Apps;
use crate::limits::{ACTIVITY_TIMEOUT, CHANNELS_MAX, ENVELOPE_BYTES_MAX};
use crate::message::{ClientError, code, send_event};
use crate::socket::Socket;

pub(crate) struct PusherSession {
    context: SessionContext,
    socket: Arc<Socket>,
    has_supported_version: bool,
    /// `None` if no app has the key in the path.
    app: Option<Arc<App>>,
    /// Set from the login until the connection closes.
    client: Option<Client>,
}

impl PusherSession {
    pub(crate) fn new(context: &SessionContext, request: &WebSocketRequest) -> Self {
        let version = request.query.iter().find(|(name, _)| name == "protocol");
        Self {
            context: context.clone(),
            socket: Arc::new(Socket::new()),
            has_supported_version: version
                .is_none_or(|(_, version)| matches!(version.parse::<u8>(), Ok(4..=7))),
            app: None,
            client: None,
        }
    }
}

/// Closes with an error event, because not every library shows the close code.
fn close_with_error(code: u16, reason: &str, out: &mut Outbound) {
    ClientError::new(code, reason).report(out);
    out.close(code, reason);
}

impl Session for PusherSession {
    fn upgraded(&mut self, path: &str) {
        let apps = Apps::get(self.context.state(), &self.context.settings);
        let key = path.strip_prefix(WEBSOCKET_PREFIX);
        self.app = apps.find(|settings| key == Some(settings.key.as_str()));
    }

    fn authenticator(&self, users: Arc<dyn Authenticator>) -> Arc<dyn Authenticator> {
        let Some(app) = self.app.clone() else { return users };
        Arc::new(AppAuthenticator { app, users })
    }

    fn attach(&mut self, connection: ConnectionHandle) {
        self.socket.attach(connection);
    }

    fn open(&mut self, out: &mut Outbound) {
        match &self.app {
            None => close_with_error(code::UNKNOWN_APP, "no app has the key in the path", out),
            Some(_) if !self.has_supported_version => {
                close_with_error(code::UNSUPPORTED_VERSION, "the protocol version must be 4 to 7", out);
            }
            Some(app) => {
                out.login = Some(Login { credentials: app.credentials(), vhost: app.settings.vhost.clone() });
            }
        }
    }

    fn logged_in(
        &mut self,
        result: Result<Welcome, LoginError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        let Some(app) = &self.app else { return Ok(()) };
        match result {
            Ok(_) => {
                self.client = Some(Client::new(&self.context, app, &self.socket));
                let data =
                    json!({"socket_id": self.socket.id, "activity_timeout": ACTIVITY_TIMEOUT.as_secs()});
                send_event("pusher:connection_established", &data, out);
                // The app may have been replaced since the upgrade.
                self.woken(out)?;
            }
            Err(
                error @ (LoginError::Refused
                | LoginError::Broker(BrokerError::Forbidden { .. } | BrokerError::NotFound { .. })),
            ) => {
                out.log_error(app.describe_login_error(&error));
                close_with_error(code::UNAUTHORIZED, "the app's user or vhost is invalid", out);
            }
            Err(error) => close_with_error(code::RECONNECT_LATER, &error.to_string(), out),
        }
        Ok(())
    }

    fn read(&mut self, input: &[u8], out: &mut Outbound) -> Result<Progress, SessionError> {
        if let Some(client) = &mut self.client
            && let Err(error) = client.handle(input, out)
        {
            error.report(out);
        }
        Ok(Progress { consumed: input.len(), need: 0 })
    }

    fn effect(&mut self, effect: Effect, out: &mut Outbound) -> Result<(), SessionError> {
        // Client events are the only requests.
        if let Effect::Reply(_, Err(error)) = effect {
            ClientError::new(code::CLIENT_EVENT_REJECTED, error.to_string()).report(out);
        }
        Ok(())
    }

    fn subscribed(
        &mut self,
        consumer: ConsumerId,
        result: Result<Subscribed, BrokerError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        if let Some(client) = &mut self.client {
            client.finish_subscribe(consumer, result.map(drop), out);
        }
        Ok(())
    }

    fn feed(
        &mut self,
        consumer: ConsumerId,
        item: &FeedItem,
        out: &mut Outbound,
    ) -> Result<bool, SessionError> {
        // The cached event is the channel's state, which the socket that caused it needs too.
        if let Some((opening, is_cached)) =
            self.client.as_mut().and_then(|client| client.begin_event(consumer))
            && (is_cached || !delivery::excludes(item, &self.socket))
        {
            delivery::deliver(item, opening, &self.context.adaptors, out);
        }
        Ok(true)
    }

    fn feed_caught_up(&mut self, consumer: ConsumerId) {
        if let Some(client) = &mut self.client {
            client.finish_replay(consumer);
        }
    }

    fn woken(&mut self, out: &mut Outbound) -> Result<(), SessionError> {
        let Some(client) = &mut self.client else { return Ok(()) };
        match client.reason_to_reconnect() {
            Some(reason) => out.close(code::RECONNECT_LATER, reason),
            None => client.send_notices(out),
        }
        Ok(())
    }

    /// Enforces `require_signin`. The driver's WebSocket pings detect a dead client.
    fn tick(&mut self, age: Duration, out: &mut Outbound) -> Result<Duration, SessionError> {
        if self.client.as_ref().is_some_and(|client| !client.is_signed_in())
            && let Some(timeout) = self.app.as_ref().and_then(|app| app.settings.signin_timeout())
        {
            if age < timeout {
                return Ok(timeout - age);
            }
            close_with_error(code::UNAUTHORIZED, "this app requires clients to sign in", out);
        }
        Ok(Duration::MAX)
    }

    fn drain(&mut self, out: &mut Outbound) {
        // An immediate reconnect would find the port closed, and pusher-js then waits 15 seconds.
        out.close(code::RECONNECT_LATER, "the server is stopping");
    }

    fn disconnect(&mut self, disconnect: &Disconnect, out: &mut Outbound) {
        // Only a user whom the app has terminated should stay away.
        let is_terminated = disconnect.cause == DisconnectCause::Plugin;
        out.close(
            if is_terminated { code::UNAUTHORIZED } else { code::RECONNECT_LATER },
            disconnect.reason.as_str(),
        );
    }

    fn closed(&mut self, _: &ConnectionEnd, _: &mut Outbound) {
        self.client = None;
    }

    fn describe(&self, details: &mut ConnectionDetails) {
        details.name = Some(self.socket.id.clone());
    }

    fn message_bytes_max(&self) -> usize {
        ENVELOPE_BYTES_MAX + self.app.as_ref().map_or(0, |app| app.settings.data_bytes_max())
    }

    fn subscriptions_max(&self) -> usize {
        CHANNELS_MAX
    }
}
