//! Lists, resends and discards the dead letters of a consumer group.

use framegate_broker::internal::{Action, DeadLetters, StoredDeadLetters};
use framegate_broker::{Access, GroupStart, History, Name};

use super::VhostAdmin;
use crate::{Error, Role};

/// A page of a group's dead letters.
#[derive(Debug, Default)]
pub struct DeadLetterPage {
    /// The number of all dead letters.
    pub count: u64,
    /// The dead letters that their age and size limits have removed.
    pub evicted: u64,
    /// The page's events.
    pub history: History,
}

impl VhostAdmin {
    /// Reads up to `max` dead letters, oldest first. The user must be allowed to join the group.
    pub async fn group_dead_letters(
        &self,
        topic: &Name,
        group: &Name,
        from: GroupStart,
        max: u32,
    ) -> Result<DeadLetterPage, Error> {
        let opened = self.open_dead_letters(topic, group, Action::JoinGroup(topic, group)).await?;
        let Some((letters, StoredDeadLetters { count, evicted, .. })) = opened else {
            return Ok(DeadLetterPage::default());
        };
        Ok(DeadLetterPage { count, evicted, history: letters.read(from, max).await? })
    }

    /// Delivers all dead letters to the group again, and returns their number. Needs `configure`, as a seek does.
    pub async fn resend_dead_letters(&self, topic: &Name, group: &Name) -> Result<u64, Error> {
        let Some((letters, stored)) = self.open_for_change(topic, group).await? else { return Ok(0) };
        let resend = Box::pin(async move { letters.resend(stored.count).await });
        self.logged("resend dead letters", &format!("{group} of {topic}"), resend).await
    }

    /// Removes all dead letters, and returns their number. Needs `configure`.
    pub async fn discard_dead_letters(&self, topic: &Name, group: &Name) -> Result<u64, Error> {
        let Some((letters, _)) = self.open_for_change(topic, group).await? else { return Ok(0) };
        let discard = Box::pin(async move { letters.discard().await });
        self.logged("discard dead letters", &format!("{group} of {topic}"), discard).await
    }

    async fn open_for_change(
        &self,
        topic: &Name,
        group: &Name,
    ) -> Result<Option<(DeadLetters, StoredDeadLetters)>, Error> {
        self.caller.require(Role::Operator)?;
        self.open_dead_letters(topic, group, Action::UseGroupTopic(Access::Configure, topic)).await
    }

    /// Returns `None` if the group has never had a dead letter.
    async fn open_dead_letters(
        &self,
        topic: &Name,
        group: &Name,
        action: Action<'_>,
    ) -> Result<Option<(DeadLetters, StoredDeadLetters)>, Error> {
        self.client.principal.authorize(action, self.name())?;
        // Those of a webhook are for its owner.
        Box::pin(self.refuse_webhook_group(topic, group)).await?;
        let info = self.client.queries().group(topic, group).await?;
        Ok(info.dead_letters.map(|stored| {
            let broker = self.client.broker.clone();
            (DeadLetters::new(broker, self.name().clone(), stored.topic.clone(), group.clone()), stored)
        }))
    }
}
