//! Cuts the input into packets, and decides when reading pauses.

use std::mem;

use super::{IDLE_CAPACITY_MAX, SimpleSession, UNANSWERED_MAX};
use crate::session::CREDENTIAL_BYTES_MAX;
use crate::simple::Transport;
use crate::simple::action::Action;
use crate::simple::codec::Parsed;
use crate::simple::commands::COMMANDS_MAX;
use crate::simple::event::Failure;
use crate::simple::input::{End, FIELD_BYTES_MAX, Input};
use crate::{Outbound, Progress, SessionError};

const BYTES_BEFORE_LOGIN_MAX: usize = 2 * CREDENTIAL_BYTES_MAX;
/// Only packets up to this size may have more than `COMMANDS_MAX` unanswered commands, whose contexts may copy them.
const SMALL_PACKET_BYTES_MAX: usize = 512;
/// The memory of an unanswered command.
const UNANSWERED_BYTES: usize = 128;

impl SimpleSession {
    pub(super) fn packet_bytes_max(&self) -> usize {
        self.message_bytes_max.saturating_add(FIELD_BYTES_MAX)
    }

    pub(super) fn read_packets(
        &mut self,
        input: &[u8],
        out: &mut Outbound,
    ) -> Result<Progress, SessionError> {
        let mut consumed = 0;
        while consumed < input.len() && self.accepts_input(out) {
            match self.parse(&input[consumed..], out) {
                Parsed::Packet { len, has_message } => {
                    consumed += len;
                    self.control_bytes += if has_message { 0 } else { len };
                    self.is_packet_small = len <= SMALL_PACKET_BYTES_MAX;
                }
                Parsed::Incomplete { need } => {
                    if self.has_input_ended {
                        out.log_error("the input ended within a packet, which was discarded");
                    }
                    // A large packet is buffered only for a known user.
                    if need > BYTES_BEFORE_LOGIN_MAX {
                        self.log_in_implicitly(out);
                    }
                    return Ok(Progress { consumed, need });
                }
                Parsed::Invalid(failure) => self.actions.push_back(Action::Abort(failure)),
            }
            self.advance(out)?;
        }
        let is_ending =
            self.codec.is_closed || matches!(self.actions.back(), Some(Action::Abort(_) | Action::Close));
        if is_ending {
            self.message_lengths.clear();
        }
        Ok(Progress { consumed: if is_ending { input.len() } else { consumed }, need: 0 })
    }

    fn accepts_input(&mut self, out: &Outbound) -> bool {
        !self.codec.is_closed
            && self.is_idle()
            && self.control_bytes < FIELD_BYTES_MAX
            && (self.replies.len() < COMMANDS_MAX || self.widen_window(out))
    }

    /// Returns whether another command may be unanswered. A stream of small messages needs many for each disk sync.
    fn widen_window(&mut self, out: &Outbound) -> bool {
        if !self.is_packet_small || self.replies.len() >= UNANSWERED_MAX {
            return false;
        }
        let (held, commands) = self.extra_window.get_or_insert_default();
        if self.replies.len() >= COMMANDS_MAX + *commands
            && out.hold(held, COMMANDS_MAX * UNANSWERED_BYTES).is_ok()
        {
            *commands += COMMANDS_MAX;
        }
        self.replies.len() < COMMANDS_MAX + *commands
    }

    /// Parses the packet at the start of `bytes`.
    fn parse(&mut self, bytes: &[u8], out: &mut Outbound) -> Parsed {
        let bytes_max = if self.is_admitted() { self.packet_bytes_max() } else { BYTES_BEFORE_LOGIN_MAX };
        let message = self.message_lengths.pop_front().and_then(|len| bytes.get(..len));
        let end = match message {
            Some(_) if self.transport == Transport::Udp => End::Datagram,
            None if !self.has_input_ended => End::Open,
            _ => End::Complete,
        };
        let mut input = Input::new(message.unwrap_or(bytes), end, bytes_max);
        input.searches = mem::take(&mut self.searches);
        let failure = match (self.codec.parse(&mut input, &mut self.actions), message) {
            (Parsed::Invalid(failure), _) => failure,
            (Parsed::Incomplete { .. }, Some(_)) => {
                Failure::new("protocol_error", "a message ends within a packet")
            }
            (parsed @ Parsed::Incomplete { .. }, None) => {
                self.searches = input.searches;
                return parsed;
            }
            (parsed @ Parsed::Packet { len, .. }, _) => {
                if let Some(message) = message {
                    self.keep_remainder(message.len() - len);
                }
                return parsed;
            }
        };
        self.report(&failure, out);
        match message {
            // Anyone can forge a peer's address, so a bad datagram must not end its connection.
            Some(datagram) if end == End::Datagram => {
                out.log_error(format_args!("discarded a datagram: {}", failure.reason));
                Parsed::Packet { len: datagram.len(), has_message: true }
            }
            _ => Parsed::Invalid(failure),
        }
    }

    /// Records what a packet has left of a whole message.
    fn keep_remainder(&mut self, len: usize) {
        if len > 0 {
            self.message_lengths.push_front(len);
        } else if self.message_lengths.is_empty() {
            self.message_lengths.shrink_to(IDLE_CAPACITY_MAX);
        }
    }
}
