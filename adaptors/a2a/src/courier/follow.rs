//! Hears of a task that an agent with a URL works on, until it rests. Never begins one.

use std::time::Duration;

use bytes::Bytes;
use framegate_adaptor_api::post::SendError;
use serde_json::json;
use tokio::time::sleep;

use super::carry::{Errand, Failure, JSON, is_busy, is_stream, seen, too_large, whole};
use super::events::Events;
use crate::desk::Stands;
use crate::limits::{AGAIN, REQUEST_BYTES_MAX};
use crate::rpc::{Call, Method};
use crate::shape::{State, Version};

impl Errand {
    /// Asks about a task. That changes nothing there: whatever goes wrong on the way, it can be asked again.
    async fn look(&self, body: Bytes, version: Version) -> Result<Bytes, Failure> {
        let away = |error: SendError| Failure::Away(error.to_string(), Duration::ZERO);
        let mut answer = self.ask(body, version).await.map_err(away)?;
        if is_busy(answer.status) {
            return Err(Failure::busy(&answer));
        }
        whole(&mut answer).await.map_err(away)?.ok_or_else(too_large)
    }

    /// Hears of a task until it rests: by a stream, or by asking when the agent has none. An agent that is away is asked again from here:
    /// the request does not go back to the queue, for what was said may not have been heard yet.
    pub(super) async fn follow(&self, task: &str, version: Version) -> Result<(), Failure> {
        let body = |method: Method| {
            let params = json!({"id": task}).to_string();
            Bytes::from(Call::write("\"framegate\"", method.name(version), &params))
        };
        let mut wait = AGAIN / 4;
        let mut said = None;
        loop {
            if let Some(state) = self.stream(body(Method::Subscribe), version).await
                && state.rests()
            {
                return Ok(());
            }
            match self.look(body(Method::Get), version).await {
                Ok(answer) => {
                    let Some((_, state)) = seen(&answer, None) else {
                        return Err(Failure::Lost("it does not know its task any more".to_owned()));
                    };
                    if said.replace(state) != Some(state) || state.rests() {
                        self.say(&answer, JSON, false).await;
                    }
                    if state.rests() {
                        return Ok(());
                    }
                    self.touch();
                }
                // the client has ended it, or time
                Err(Failure::Away(..)) if self.stands() == Stands::Over => return Ok(()),
                Err(Failure::Away(why, requested)) => {
                    wait = wait.max(requested);
                    tracing::debug!(agent = self.courier.agent.name, why, "an agent is away; its task waits");
                }
                Err(lost) => return Err(lost),
            }
            sleep(wait).await;
            wait = wait.saturating_mul(2).min(Duration::from_secs(10));
        }
    }

    /// Passes on a stream about a task; None: there was none.
    async fn stream(&self, body: Bytes, version: Version) -> Option<State> {
        let answer = self.ask(body, version).await.ok().filter(is_stream);
        let (mut answer, mut events, mut last) = (answer?, Events::default(), None);
        while let Some(Ok(bytes)) = answer.data().await {
            self.touch();
            for event in events.push(&bytes, REQUEST_BYTES_MAX)? {
                last = seen(&Bytes::copy_from_slice(&event), last);
                if last.is_some() {
                    self.say(&event, JSON, false).await;
                }
            }
        }
        last.map(|(_, state)| state)
    }
}
