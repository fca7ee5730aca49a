//! Passes the session's requests to the uplink.

use std::mem;

use super::Connection;
use crate::driver::port::Port;
use crate::driver::transport::Transport;

impl<P: Port, W: Transport> Connection<P, W>
where
    P::Feed: 'static,
{
    /// Queues requests and store requests in the order in which the session made them. Returns `false` before
    /// login.
    pub(super) fn queue_requests(&mut self) -> bool {
        if let Some(index) = self.out.take_first_waiting_request() {
            let later = self.out.requests.split_off(index.min(self.out.requests.len()));
            if self.uplink.push(mem::replace(&mut self.out.requests, later)) {
                self.uplink.push_wait(self.feeds.until_started());
            }
        }
        let requests = mem::take(&mut self.out.requests);
        let store_requests = self.out.take_store_requests();
        if store_requests.is_empty() {
            return self.uplink.push(requests);
        }
        let mut requests = requests.into_iter();
        let mut taken = 0;
        for (position, id, request) in store_requests {
            if position > taken {
                self.uplink.push(requests.by_ref().take(position - taken).collect());
                taken = position;
            }
            if !self.out.is_at_most_once {
                self.uplink.track_auto_ack(&request);
            }
            if !self.uplink.push_store(id, request) {
                return false;
            }
        }
        requests.len() == 0 || self.uplink.push(requests.collect())
    }

    pub(super) fn discard_requests(&mut self) {
        self.out.requests.clear();
        self.out.take_first_waiting_request();
        self.out.take_store_requests();
    }
}
