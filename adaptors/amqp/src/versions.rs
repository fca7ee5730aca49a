//! Serves AMQP 0-9-1 and 1.0 on one listener. The client's protocol header selects the version.

use std::time::Duration;

use framegate_adaptor_api::connections::{CloseNotice, ConnectionDetails, Disconnect};
use framegate_adaptor_api::session::{
    LoginError, Outbound, Progress, Session, SessionContext, SessionError, Subscribed, Welcome,
};
use framegate_broker::{BrokerError, ConsumerId, Effect, FeedItem};

use crate::session::AmqpSession;
use crate::v1;

const HEADER_BYTES: usize = 8;

/// A 0-9-1 session, unless a header of AMQP 1.0 has replaced it. The 0-9-1 session also refuses unknown headers.
pub(crate) struct AnyVersion {
    session: Box<dyn Session>,
    /// What a 1.0 session would need, until the header has arrived.
    undecided: Option<Box<Undecided>>,
}

struct Undecided {
    context: SessionContext,
    certificate_name: Option<Box<str>>,
}

impl AnyVersion {
    pub(crate) fn new(context: &SessionContext) -> Self {
        Self {
            session: Box::new(AmqpSession::new(context)),
            undecided: Some(Box::new(Undecided { context: context.clone(), certificate_name: None })),
        }
    }
}

impl Session for AnyVersion {
    fn certified(&mut self, name: &str) {
        self.session.certified(name);
        if let Some(undecided) = &mut self.undecided {
            undecided.certificate_name = Some(name.into());
        }
    }

    fn open(&mut self, out: &mut Outbound) {
        self.session.open(out);
    }

    fn may_select_vhost(&self) -> bool {
        self.session.may_select_vhost()
    }

    fn read(&mut self, input: &[u8], out: &mut Outbound) -> Result<Progress, SessionError> {
        if self.undecided.is_some() {
            let is_v1 = v1::is_header_prefix(input);
            if is_v1 && input.len() < HEADER_BYTES {
                return Ok(Progress::default());
            }
            if let Some(undecided) = self.undecided.take().filter(|_| is_v1) {
                self.session = Box::new(v1::Connection::new(&undecided.context, undecided.certificate_name));
            }
        }
        self.session.read(input, out)
    }

    fn logged_in(
        &mut self,
        result: Result<Welcome, LoginError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        self.session.logged_in(result, out)
    }

    fn login_renewed(
        &mut self,
        result: Result<(), LoginError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        self.session.login_renewed(result, out)
    }

    fn effect(&mut self, effect: Effect, out: &mut Outbound) -> Result<(), SessionError> {
        self.session.effect(effect, out)
    }

    fn subscribed(
        &mut self,
        consumer: ConsumerId,
        result: Result<Subscribed, BrokerError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        self.session.subscribed(consumer, result, out)
    }

    fn feed(
        &mut self,
        consumer: ConsumerId,
        item: &FeedItem,
        out: &mut Outbound,
    ) -> Result<bool, SessionError> {
        self.session.feed(consumer, item, out)
    }

    fn feed_drained(&mut self, consumer: ConsumerId, out: &mut Outbound) {
        self.session.feed_drained(consumer, out);
    }

    fn woken(&mut self, out: &mut Outbound) -> Result<(), SessionError> {
        self.session.woken(out)
    }

    fn unread(&mut self) {
        self.session.unread();
    }

    fn unserved(&mut self, duration: Duration) {
        self.session.unserved(duration);
    }

    fn tick(&mut self, now: Duration, out: &mut Outbound) -> Result<Duration, SessionError> {
        self.session.tick(now, out)
    }

    fn safe_delivery_size(&self) -> Option<(usize, usize)> {
        self.session.safe_delivery_size()
    }

    fn takes_acked_deliveries(&self) -> bool {
        true
    }

    fn drain(&mut self, out: &mut Outbound) {
        self.session.drain(out);
    }

    fn describe(&self, details: &mut ConnectionDetails) {
        self.session.describe(details);
    }

    fn input_refused(&mut self, notice: &CloseNotice, out: &mut Outbound) {
        self.session.input_refused(notice, out);
    }

    fn disconnect(&mut self, disconnect: &Disconnect, out: &mut Outbound) {
        self.session.disconnect(disconnect, out);
    }

    fn unfinished_bytes(&self) -> usize {
        self.session.unfinished_bytes()
    }
}
