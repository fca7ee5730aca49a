//! The timers that a protocol has set. Times are ages of the connection.

use std::time::Duration;

#[derive(Debug, Clone, Copy)]
pub(super) enum TimerChange {
    Set { name: &'static str, after: Duration, is_idle: bool },
    Cancel(&'static str),
}

struct Timer {
    name: &'static str,
    after: Duration,
    /// Whether input restarts it.
    is_idle: bool,
    /// Set by the next tick, because a session has no clock.
    deadline: Option<Duration>,
}

/// Names are constants of the protocol, so a client cannot make the list grow.
#[derive(Default)]
pub(super) struct Timers(Vec<Timer>);

impl Timers {
    pub(super) fn apply(&mut self, changes: &[TimerChange]) {
        for &change in changes {
            let (TimerChange::Set { name, .. } | TimerChange::Cancel(name)) = change;
            self.0.retain(|timer| timer.name != name);
            if let TimerChange::Set { after, is_idle, .. } = change {
                self.0.push(Timer { name, after, is_idle, deadline: None });
            }
        }
    }

    pub(super) fn restart_idle(&mut self) {
        self.0.iter_mut().filter(|timer| timer.is_idle).for_each(|timer| timer.deadline = None);
    }

    pub(super) fn needs_tick(&self) -> bool {
        self.0.iter().any(|timer| timer.deadline.is_none())
    }

    /// Starts the new timers, and returns the time until the first of all is due.
    pub(super) fn start(&mut self, now: Duration) -> Duration {
        let deadline = |timer: &mut Timer| *timer.deadline.get_or_insert(now.saturating_add(timer.after));
        self.0.iter_mut().map(deadline).min().map_or(Duration::MAX, |first| first.saturating_sub(now))
    }

    /// Removes the first timer that is due, and returns its name.
    pub(super) fn take_due(&mut self, now: Duration) -> Option<&'static str> {
        let started = self.0.iter().enumerate().filter_map(|(index, timer)| Some((timer.deadline?, index)));
        let (_, index) = started.min().filter(|(deadline, _)| *deadline <= now)?;
        Some(self.0.remove(index).name)
    }
}
