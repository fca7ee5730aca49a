//! The messages that a route has received but not yet acknowledged.
//!
//! They are kept while the target is down, and published again from here. Returning them to the source
//! instead would count against its delivery limit.

use std::collections::VecDeque;
use std::time::Duration;

use super::refused_message;

/// Reading from the source pauses at this size. One larger message is still accepted.
const BYTES_MAX: usize = 8 * 1024 * 1024;
/// How long a target exchange that is being set up may lack the binding for a message.
const BINDING_WAIT: Duration = Duration::from_secs(60);

/// A message as the source delivered it.
#[derive(Default)]
pub(super) struct Message {
    /// The delivery tag, or 0 for the copy of a refused message, which the source does not know about.
    pub(super) tag: u64,
    pub(super) exchange: Vec<u8>,
    pub(super) key: Vec<u8>,
    pub(super) properties: Vec<u8>,
    pub(super) body: Vec<u8>,
}

impl Message {
    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + self.exchange.len() + self.key.len() + self.properties.len() + self.body.len()
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Unsent,
    Sent,
    Confirmed,
    /// The target will never accept the message. Later ones wait until it has been set aside.
    Rejected,
}

#[derive(Default)]
pub(super) struct Window {
    messages: VecDeque<(Message, State)>,
    bytes: usize,
    /// The number of messages that have left the front. A message's id is this plus its index.
    removed: u64,
    /// No message before this index is unsent.
    cursor: usize,
    /// The target's sequence number and the id of each unanswered publish.
    in_flight: VecDeque<(u64, u64)>,
    published: u64,
    /// The most unanswered publishes, minus one. It falls to 0 at a failure and grows with each confirm, so
    /// that a target which keeps refusing one message receives no others, out of order or repeatedly.
    allowance: usize,
    /// Whether the target has refused a message, which has yet to be retried.
    is_paused: bool,
    /// How long publishing has been paused since the last confirm.
    paused_for: Duration,
    /// The value of `paused_for` at which the next retry is due.
    retry_at: Duration,
    /// Whether the next publish repeats one that the target has nacked.
    was_refused: bool,
    /// How much longer unroutable messages are retried instead of discarded. A return does not name its
    /// publish, so only one is unanswered meanwhile.
    binding_wait: Duration,
    /// Whether the target has returned that publish.
    is_returned: bool,
    /// The copy of a refused message that the target has confirmed. Its original is usually the next delivery.
    confirmed_copy: Option<Message>,
}

impl Window {
    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Returns the number of messages that the source has leased to the route.
    pub(super) fn leased(&self) -> usize {
        self.messages.len() - usize::from(self.has_refused_message())
    }

    /// The copy of a refused message is always the only message.
    fn has_refused_message(&self) -> bool {
        self.first().is_some_and(|(_, message)| message.tag == 0)
    }

    /// Returns the oldest message and its id.
    pub(super) fn first(&self) -> Option<(u64, &Message)> {
        self.messages.front().map(|(message, _)| (self.removed, message))
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= BYTES_MAX
    }

    pub(super) fn awaits_confirms(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// Returns the target's sequence number of the oldest unanswered publish.
    pub(super) fn oldest_unanswered(&self) -> Option<u64> {
        self.in_flight.front().map(|(sequence, _)| *sequence)
    }

    pub(super) fn push(&mut self, message: Message) {
        self.bytes += message.bytes();
        let has_arrived =
            self.confirmed_copy.take().is_some_and(|copy| refused_message::matches(&copy, &message));
        self.messages.push_back((message, if has_arrived { State::Confirmed } else { State::Unsent }));
    }

    /// Returns the next message to publish, and counts it as sent.
    pub(super) fn send(&mut self) -> Option<&Message> {
        if self.is_paused || self.in_flight.len() > self.allowance {
            return None;
        }
        while matches!(self.messages.get(self.cursor)?.1, State::Sent | State::Confirmed) {
            self.cursor += 1;
        }
        let (message, state) =
            self.messages.get_mut(self.cursor).filter(|(_, state)| *state == State::Unsent)?;
        *state = State::Sent;
        self.published += 1;
        self.in_flight.push_back((self.published, self.removed + self.cursor as u64));
        Some(message)
    }

    /// Takes back the `send` that has just returned a message.
    pub(super) fn undo_send(&mut self) {
        if let (Some(_), Some((_, state))) = (self.in_flight.pop_back(), self.messages.get_mut(self.cursor)) {
            *state = State::Unsent;
            self.published -= 1;
        }
    }

    /// Gives up on the only unanswered publish, and returns whether there was one. A target that closes its channel does
    /// not say which of several publishes it has refused. They are then repeated, starting with one alone.
    pub(super) fn reject_only_unanswered(&mut self) -> bool {
        let (1, Some(&(_, id))) = (self.in_flight.len(), self.in_flight.front()) else { return false };
        let index = id.checked_sub(self.removed).map(|index| index as usize);
        let Some((_, state)) = index.and_then(|index| self.messages.get_mut(index)) else { return false };
        *state = State::Rejected;
        self.in_flight.clear();
        true
    }

    /// Retries unroutable messages for a while, because bindings are declared after their exchange. No publish
    /// may be unanswered.
    pub(super) fn expect_bindings(&mut self) {
        self.binding_wait = BINDING_WAIT;
        self.allowance = 0;
    }

    pub(super) fn expects_bindings(&self) -> bool {
        !self.binding_wait.is_zero()
    }

    /// Counts time during which the target was connected.
    pub(super) fn wait_for_bindings(&mut self, elapsed: Duration) {
        self.binding_wait = self.binding_wait.saturating_sub(elapsed);
    }

    /// Applies a return of the target. Returns whether the message is retried, although a confirm follows.
    pub(super) fn keep_returned(&mut self) -> bool {
        // The queue that refused the message is gone, and may be about to be replaced.
        if !self.is_paused && std::mem::take(&mut self.was_refused) {
            self.binding_wait = BINDING_WAIT;
        }
        self.is_returned = !self.binding_wait.is_zero();
        self.is_returned
    }

    /// Applies a nack of the target.
    pub(super) fn refuse(&mut self, sequence: u64, multiple: bool) {
        self.answer(sequence, multiple, false);
        self.was_refused = true;
    }

    /// Applies an ack or a nack of the target, and returns the number of publishes that it confirmed.
    pub(super) fn answer(&mut self, sequence: u64, multiple: bool, is_ack: bool) -> u64 {
        let is_confirmed = !std::mem::take(&mut self.is_returned) && is_ack;
        let end = match sequence {
            0 if multiple => self.in_flight.len(),
            _ => self.in_flight.partition_point(|(sent, _)| *sent <= sequence),
        };
        let start = if multiple { 0 } else { self.in_flight.partition_point(|(sent, _)| *sent < sequence) };
        for (_, id) in self.in_flight.drain(start..end) {
            // The messages of an earlier connection to the source are gone.
            let index = id.checked_sub(self.removed).map(|index| index as usize);
            if let Some((_, state)) = index.and_then(|index| self.messages.get_mut(index)) {
                *state = if is_confirmed { State::Confirmed } else { State::Unsent };
            }
        }
        if !is_confirmed {
            self.cursor = 0;
            self.allowance = 0;
            self.is_paused = true;
        } else if !self.is_paused {
            if self.binding_wait.is_zero() {
                self.allowance = (self.allowance + end - start).min(u16::MAX.into());
            }
            self.paused_for = Duration::ZERO;
            self.retry_at = Duration::ZERO;
            self.was_refused = false;
        }
        if is_confirmed { (end - start) as u64 } else { 0 }
    }

    /// Allows refused messages to be sent again, once every publish has been answered and the retry is due.
    /// Each delay is half of the pause so far, up to `delay_max`. `elapsed` is the time since the last call.
    pub(super) fn resume(&mut self, elapsed: Duration, delay_max: Duration) {
        if !self.is_paused || self.awaits_confirms() {
            return;
        }
        self.paused_for += elapsed;
        if self.paused_for >= self.retry_at {
            self.repeat_from_first_failure();
            self.retry_at = self.paused_for + (self.paused_for / 2).min(delay_max);
        }
    }

    /// Ends a pause. The messages that overtook a failed one are sent again after it, so that an older message never
    /// arrives last.
    fn repeat_from_first_failure(&mut self) {
        self.is_paused = false;
        let states = self.messages.iter_mut().map(|(_, state)| state);
        for state in states.skip_while(|state| **state != State::Unsent) {
            if *state == State::Confirmed {
                *state = State::Unsent;
            }
        }
    }

    /// Removes the confirmed messages at the front, and returns the last one's delivery tag.
    pub(super) fn take_confirmed(&mut self) -> Option<u64> {
        let mut tag = None;
        while let Some((_, State::Confirmed)) = self.messages.front()
            && let Some((message, _)) = self.messages.pop_front()
        {
            self.bytes -= message.bytes();
            match message.tag {
                0 => self.confirmed_copy = Some(message),
                leased => tag = Some(leased),
            }
            self.removed += 1;
            self.cursor = self.cursor.saturating_sub(1);
        }
        tag
    }

    /// Returns the oldest message and its id, if the target will never accept it.
    pub(super) fn first_rejected(&self) -> Option<(u64, &Message)> {
        self.first().filter(|_| matches!(self.messages.front(), Some((_, State::Rejected))))
    }

    /// Counts that message as confirmed if it has been set aside, and otherwise offers it to the target again.
    pub(super) fn end_rejection(&mut self, id: u64, is_set_aside: bool) {
        if let Some((_, state)) = self.messages.front_mut().filter(|_| id == self.removed) {
            *state = if is_set_aside { State::Confirmed } else { State::Unsent };
        }
    }

    /// Forgets the publishes of a lost connection to the target, so that they are sent again.
    pub(super) fn lose_target(&mut self) {
        self.answer(0, true, false);
        self.published = 0;
        self.repeat_from_first_failure();
    }

    /// Forgets the messages of a lost connection to the source, which will deliver them again. With
    /// `keeps_refused_message`, a copy of the oldest one stays.
    pub(super) fn lose_source(&mut self, keeps_refused_message: bool) {
        if self.has_refused_message() {
            return;
        }
        self.removed += self.messages.len() as u64;
        let first = self.messages.pop_front().filter(|_| keeps_refused_message);
        self.messages.clear();
        self.bytes = 0;
        self.cursor = 0;
        if let Some((message, _)) = first {
            self.push(Message { tag: 0, ..message });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: Duration = Duration::from_millis(250);

    fn window(tags: std::ops::RangeInclusive<u64>) -> Window {
        let mut window = Window { allowance: 100, ..Window::default() };
        tags.for_each(|tag| window.push(Message { tag, ..Message::default() }));
        window
    }

    fn send_all(window: &mut Window) -> Vec<u64> {
        std::iter::from_fn(|| window.send().map(|message| message.tag)).collect()
    }

    #[test]
    fn only_a_confirmed_prefix_is_acknowledged_and_the_rest_is_repeated_in_order() {
        let mut window = window(1..=4);
        assert_eq!(send_all(&mut window), [1, 2, 3, 4]);
        window.answer(3, false, true);
        assert_eq!(window.take_confirmed(), None);
        window.answer(2, false, false);
        window.answer(4, true, true);
        assert_eq!(window.take_confirmed(), Some(1));
        assert!(send_all(&mut window).is_empty());
        window.resume(TICK, Duration::ZERO);
        assert_eq!(send_all(&mut window), [2]);
        window.answer(5, false, true);
        assert_eq!(window.take_confirmed(), Some(2));
        assert_eq!(send_all(&mut window), [3, 4]);
    }

    #[test]
    fn a_message_is_rejected_only_if_no_other_may_be_the_cause() {
        let mut window = window(1..=3);
        send_all(&mut window);
        assert!(!window.reject_only_unanswered());
        window.lose_target();
        assert_eq!(send_all(&mut window), [1]);
        assert!(window.reject_only_unanswered());
        window.lose_target();
        assert!(send_all(&mut window).is_empty());
        let (id, _) = window.first_rejected().unwrap();
        window.end_rejection(id, true);
        assert_eq!(window.take_confirmed(), Some(1));
        assert_eq!(send_all(&mut window), [2]);
    }

    #[test]
    fn retries_of_a_refused_message_slow_down_until_the_target_confirms_one() {
        let count_attempts = |window: &mut Window, ticks: usize| {
            let mut attempts = 0;
            for _ in 0..ticks {
                attempts += send_all(window).len();
                window.answer(0, true, false);
                window.resume(TICK, Duration::from_secs(30));
            }
            attempts
        };
        let mut window = window(1..=2);
        window.allowance = 0;
        assert_eq!(count_attempts(&mut window, 240), 14);
        assert_eq!(count_attempts(&mut window, 2400), 20);
        window.resume(Duration::from_secs(30), Duration::from_secs(30));
        assert_eq!(send_all(&mut window), [1]);
        window.answer(0, true, true);
        assert_eq!(count_attempts(&mut window, 3), 3);
    }

    #[test]
    fn an_unroutable_message_is_retried_until_the_wait_for_bindings_ends() {
        let mut window = window(1..=4);
        window.expect_bindings();
        assert_eq!(send_all(&mut window), [1]);
        assert_eq!(window.answer(0, true, true), 1);
        for elapsed in [TICK, BINDING_WAIT] {
            assert_eq!(send_all(&mut window), [2]);
            assert!(window.keep_returned());
            assert_eq!(window.answer(0, true, true), 0);
            window.wait_for_bindings(elapsed);
            window.resume(TICK, Duration::ZERO);
        }
        assert_eq!((window.take_confirmed(), send_all(&mut window)), (Some(1), vec![2]));
        assert!(!window.keep_returned());
        assert_eq!(window.answer(0, true, true), 1);
        assert_eq!(send_all(&mut window), [3, 4]);
    }

    #[test]
    fn a_late_confirm_does_not_acknowledge_a_message_of_the_next_source_connection() {
        let mut window = window(1..=2);
        send_all(&mut window);
        window.lose_source(false);
        window.push(Message { tag: 1, ..Message::default() });
        assert_eq!(send_all(&mut window), [1]);
        window.answer(2, true, true);
        assert_eq!(window.take_confirmed(), None);
        window.lose_target();
        assert_eq!(send_all(&mut window), [1]);
        window.answer(1, false, true);
        assert_eq!(window.take_confirmed(), Some(1));
    }
}
