//! Compliance checks that run a session in the real driver against a real broker.

use super::report::{Report, preview};
use super::rig::{Fault, Rig, TestClient};
use super::scenario::{Acknowledge, Exchange, Scenario};
use crate::connections::{Connections, Disconnect, DisconnectCause};
use crate::plugin::protocol::Protocol;
use crate::plugin::registry::Serve;

/// Runs each scenario against its mount in `protocols`, with a new in-memory broker for each check.
///
/// # Panics
/// If it is called from asynchronous code, because it blocks on a runtime of its own.
#[must_use]
pub fn check_scenarios(protocols: &[&Protocol], scenarios: &[Scenario]) -> Report {
    let mut report = Report::default();
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_time().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            report.check(false, || format!("cannot start a runtime: {error}"));
            return report;
        }
    };
    for scenario in scenarios {
        let listener = scenario.listener;
        match protocols.iter().flat_map(|plugin| plugin.mounts).find(|mount| mount.name == listener) {
            Some(mount) => {
                runtime.block_on(Suite { scenario, serve: mount.serve, report: &mut report }.run());
            }
            None => {
                report.check(false, || format!("a scenario for '{listener}', which is not registered"));
            }
        }
    }
    report
}

struct Suite<'a> {
    scenario: &'a Scenario,
    serve: Serve,
    report: &'a mut Report,
}

impl Suite<'_> {
    async fn run(mut self) {
        let scenario = self.scenario;
        self.check("forced close", forced_close).await;
        if let Some((publish, refusal)) = &scenario.publish {
            self.check("publish", async |rig| confirmed_publish(rig, publish).await).await;
            self.check("refused publish", async |rig| refused_publish(rig, publish, refusal).await).await;
        }
        if let Some((consume, acknowledge)) = &scenario.consume {
            self.check("delivery", async |rig| unacknowledged_delivery(rig, consume).await).await;
            self.check("ack", async |rig| acknowledged_delivery(rig, consume, acknowledge).await).await;
        }
        if let Some((subscribe, notice)) = &scenario.subscribe {
            self.check("topic event", async |rig| topic_event(rig, subscribe, notice).await).await;
            self.check("loss notice", async |rig| lost_events(rig, subscribe, notice).await).await;
        }
    }

    async fn check(&mut self, name: &str, check: impl AsyncFnOnce(&Rig<'_>) -> Result<(), String>) {
        let result = match Rig::start(self.scenario, self.serve).await {
            Ok(rig) => {
                let result = Box::pin(check(&rig)).await;
                if rig.stop().await { Err("the session panicked".to_owned()) } else { result }
            }
            Err(error) => Err(error),
        };
        let listener = self.scenario.listener;
        self.report
            .check(result.is_ok(), || format!("{listener}: {name}: {}", result.err().unwrap_or_default()));
    }
}

fn require(condition: bool, violation: &str) -> Result<(), String> {
    condition.then_some(()).ok_or_else(|| violation.to_owned())
}

/// Lists the connection and closes it, as an operator would.
async fn forced_close(rig: &Rig<'_>) -> Result<(), String> {
    let mut client = rig.connect(Fault::None).await?;
    let connections = rig.context.state().get::<Connections>();
    // Without a handshake, the driver's task may not have started yet.
    tokio::task::yield_now().await;
    for connection in connections.list(|_| true).await {
        connections.close(connection.id, Disconnect::new(DisconnectCause::Operator, "compliance"));
    }
    client.finish().await
}

async fn confirmed_publish(rig: &Rig<'_>, publish: &Exchange) -> Result<(), String> {
    let mut client = rig.connect(Fault::None).await?;
    client.exchange(publish).await?;
    client.finish().await?;
    let queued = rig.queued().await?;
    require(queued == 1, &format!("the queue has {queued} messages after one confirmed publish"))
}

async fn refused_publish(rig: &Rig<'_>, publish: &Exchange, refusal: &[u8]) -> Result<(), String> {
    let mut client = rig.connect(Fault::ReadOnly).await?;
    client.send(&publish.packet).await?;
    // Also stop at a confirmation, so that this violation does not take a timeout.
    let is_confirmed =
        |client: &TestClient| !publish.expected.is_empty() && client.has_received(&publish.expected);
    while !client.has_received(refusal) && !is_confirmed(&client) && client.read().await? {}
    client.finish().await?;
    let output = preview(&client.output);
    require(!is_confirmed(&client), &format!("a publish that the broker refused was confirmed: {output}"))?;
    require(client.has_received(refusal), &format!("expected {}, but got {output}", preview(refusal)))
}

async fn unacknowledged_delivery(rig: &Rig<'_>, consume: &Exchange) -> Result<(), String> {
    let mut client = rig.connect(Fault::None).await?;
    client.exchange(consume).await?;
    rig.publish().await?;
    client.expect(&rig.scenario.encoded_body).await?;
    client.finish().await?;
    require(rig.unsettled().await? == 1, "a message that the client did not acknowledge was removed")
}

async fn acknowledged_delivery(
    rig: &Rig<'_>,
    consume: &Exchange,
    acknowledge: &Acknowledge,
) -> Result<(), String> {
    let mut client = rig.connect(Fault::None).await?;
    client.exchange(consume).await?;
    rig.publish().await?;
    client.expect(&rig.scenario.encoded_body).await?;
    let packet = loop {
        if let Some(packet) = acknowledge(&client.output) {
            break packet;
        }
        require(client.read().await?, "the connection closed before the delivery was complete")?;
    };
    client.send(&packet).await?;
    client.finish().await?;
    require(rig.unsettled().await? == 0, "the acknowledged message is still in the broker")?;
    require(!rig.has_rejected().await?, "the acknowledgement rejected the message")
}

async fn topic_event(rig: &Rig<'_>, subscribe: &Exchange, notice: &[u8]) -> Result<(), String> {
    let mut client = rig.connect(Fault::None).await?;
    client.exchange(subscribe).await?;
    rig.publish().await?;
    client.expect(&rig.scenario.encoded_body).await?;
    client.finish().await?;
    require(notice.is_empty() || !client.has_received(notice), "a loss was reported although there was none")
}

async fn lost_events(rig: &Rig<'_>, subscribe: &Exchange, notice: &[u8]) -> Result<(), String> {
    let mut client = rig.connect(Fault::LostEvents).await?;
    client.exchange(subscribe).await?;
    rig.publish().await?;
    if !rig.scenario.reports_loss {
        client.expect(&rig.scenario.encoded_body).await?;
        return client.finish().await;
    }
    // A session may also end the subscription with its notice, and never deliver the event.
    let is_notified = |client: &TestClient| !notice.is_empty() && client.has_received(notice);
    let body = &rig.scenario.encoded_body;
    while !is_notified(&client) && !client.has_received(body) && client.read().await? {}
    client.finish().await?;
    require(
        is_notified(&client) || !client.has_received(body),
        "the session continued after FeedItem::Lost without telling the client",
    )
}
