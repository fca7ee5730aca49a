//! The users of one topic.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::changes::{Changes, Waiting};
use super::event::{PresenceChange, PresentUser, UserPage};
use crate::access::{Action, Principal};
use crate::limits::{PRESENCE_PAGE_INFO_BYTES_MAX, PRESENCE_USERS_MAX};
use crate::types::name::Name;

/// The number of users above which a sorted array becomes a tree.
const FEW_MAX: usize = 32;

/// Which users of a room a reader learns of.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum View {
    All,
    Announced,
    /// Only their number.
    Count,
}

impl View {
    pub(super) fn of(principal: &Principal, topic: &str, vhost: &str) -> Self {
        if !principal.may(Action::SeePresence, vhost) {
            Self::Count
        } else if principal.may(Action::ReadAsService(topic), vhost) {
            Self::All
        } else {
            Self::Announced
        }
    }
}

/// The subscribers of a topic name.
#[derive(Default)]
pub(super) struct Room {
    pub(super) all: Roster,
    /// Counts only the subscriptions that watch the room.
    pub(super) announced: Option<Box<Roster>>,
    /// Includes the subscriptions of anonymous clients, which no roster lists, and those whose leave is pending.
    pub(super) subscriptions: u32,
}

impl Room {
    pub(super) fn roster(&mut self, view: View) -> &mut Roster {
        match view {
            View::All | View::Count => &mut self.all,
            View::Announced => self.announced.get_or_insert_default(),
        }
    }

    /// Returns at most `limit` users that sort after `after`. The total includes those whom the view hides.
    pub(super) fn page(&self, view: View, after: Option<&str>, limit: usize) -> UserPage {
        let roster = match view {
            View::All => Some(&self.all),
            View::Announced => self.announced.as_deref(),
            View::Count => None,
        };
        let page = roster.map(|roster| roster.users.page(after, limit.min(PRESENCE_USERS_MAX)));
        UserPage { total: self.all.users.len(), ..page.unwrap_or_default() }
    }

    /// Frees what is no longer needed. Returns whether that is the whole room.
    pub(super) fn tidy(&mut self) -> bool {
        self.announced.take_if(|roster| roster.users.len() == 0 && roster.changes.is_none());
        self.subscriptions == 0 && self.all.changes.is_none() && self.announced.is_none()
    }
}

/// A list of users, and its changes while anybody watches it.
#[derive(Default)]
pub(super) struct Roster {
    pub(super) users: Users,
    pub(super) changes: Option<Box<Changes>>,
}

impl Roster {
    /// Records a change, and returns the watchers that the caller must notify.
    pub(super) fn report(&mut self, change: PresenceChange) -> Option<Waiting> {
        Some(self.changes.as_mut()?.push(change))
    }
}

/// Users by name. Most rooms have one or two, for whom a tree's first node would take ten times the memory.
pub(super) enum Users {
    Few(Vec<PresentUser>),
    Many(BTreeMap<Name, PresentUser>),
}

impl Default for Users {
    fn default() -> Self {
        Self::Few(Vec::new())
    }
}

impl Users {
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Few(users) => users.len(),
            Self::Many(users) => users.len(),
        }
    }

    /// Counts a subscription of `joining`. Returns whether it is that user's first.
    pub(super) fn add(&mut self, joining: &PresentUser) -> bool {
        if let Some(present) = self.get_mut(&joining.user) {
            present.connections += 1;
            return false;
        }
        match self {
            Self::Few(users) if users.len() < FEW_MAX => {
                users.reserve_exact(1);
                users.insert(users.partition_point(|other| other.user < joining.user), joining.clone());
            }
            Self::Few(users) => {
                let mut tree = BTreeMap::new();
                tree.extend(users.drain(..).chain([joining.clone()]).map(|user| (user.user.clone(), user)));
                *self = Self::Many(tree);
            }
            Self::Many(users) => drop(users.insert(joining.user.clone(), joining.clone())),
        }
        true
    }

    /// Counts the end of a subscription. The user stays listed until the matching call of `remove`.
    pub(super) fn disconnect(&mut self, user: &Name) {
        if let Some(present) = self.get_mut(user) {
            present.connections -= 1;
            present.pending_leaves += 1;
        }
    }

    /// Completes a leave. Returns the user if they have no other subscription or pending leave.
    pub(super) fn remove(&mut self, user: &Name) -> Option<PresentUser> {
        let present = self.get_mut(user)?;
        present.pending_leaves -= 1;
        if present.connections > 0 || present.pending_leaves > 0 {
            return None;
        }
        match self {
            Self::Few(users) => position(users, user).map(|index| users.remove(index)),
            Self::Many(users) => users.remove(user),
        }
    }

    pub(super) fn get_mut(&mut self, user: &Name) -> Option<&mut PresentUser> {
        match self {
            Self::Few(users) => position(users, user).and_then(|index| users.get_mut(index)),
            Self::Many(users) => users.get_mut(user),
        }
    }

    /// Returns at most `limit` users that sort after `after`. A limit of 0 returns only their number.
    fn page(&self, after: Option<&str>, limit: usize) -> UserPage {
        let page = |rest: &mut dyn Iterator<Item = &PresentUser>| {
            let mut users = Vec::new();
            let mut info_bytes = 0;
            while users.len() < limit
                && info_bytes < PRESENCE_PAGE_INFO_BYTES_MAX
                && let Some(user) = rest.next()
            {
                info_bytes += user.info_bytes();
                users.push(user.clone());
            }
            let next = rest.next().and(users.last()).map(|last| last.user.clone());
            UserPage { users, total: self.len(), next }
        };
        match self {
            Self::Few(users) => page(&mut users.iter().filter(|present| Some(present.user.as_str()) > after)),
            Self::Many(users) => {
                let start = after.map_or(Bound::Unbounded, Bound::Excluded);
                page(&mut users.range::<str, _>((start, Bound::Unbounded)).map(|(_, user)| user))
            }
        }
    }
}

fn position(users: &[PresentUser], user: &Name) -> Option<usize> {
    users.binary_search_by(|other| other.user.cmp(user)).ok()
}
