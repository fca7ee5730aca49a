//! Starts gateways that share a log, and waits for their states.

use harness::gateway::run;
use harness::wait::wait_until_slowly;
use harness::{Gateway, Options, wait_until};

use crate::nats::Nats;

/// Returns a node's options. The lease is longer than any test and spreading is off, so a shard moves only if
/// its owner releases it.
pub(crate) fn options(nats: &Nats, node: &str, config: &str) -> Options {
    Options::default().config(config).env("FRAMEGATE_LISTENERS__CLUSTER__ADDR", "127.0.0.1:0").config(
        &format!(
            "\n[storage]\nbackend = 'jetstream'\n[storage.jetstream]\nservers = {:?}\nreplicas = 1\n\
         [cluster]\nnode = '{node}'\nsecret = 'a secret for tests'\nlease_ms = 60000\nspread_after_ms = 0\n",
            nats.urls()
        ),
    )
}

pub(crate) fn with_short_lease(options: Options) -> Options {
    options.env("FRAMEGATE_CLUSTER__LEASE_MS", "4000")
}

/// Starts the nodes `g0`, `g1` and so on. The first owns all shards.
pub(crate) fn start<const N: usize>(nats: &Nats, config: &str) -> [Gateway; N] {
    std::array::from_fn(|n| Gateway::start_with(options(nats, &format!("g{n}"), config)))
}

pub(crate) fn wait_for_owner(gateway: &Gateway, shard: usize, owner: &str) {
    wait_until(owner, || {
        (gateway.http().fetch("/clusterz").json()["shards"][shard]["owner"] == owner).then_some(())
    });
    gateway.wait_until_ready();
}

pub(crate) fn wait_until_unready(gateway: &Gateway, cause: &str) {
    wait_until(cause, || {
        Some(gateway.http().fetch("/readyz"))
            .filter(|ready| ready.status == 503 && ready.text().contains(cause))
    });
}

/// Waits until the gateway makes its clients wait, but still reports that it is ready.
pub(crate) fn wait_until_paused(gateway: &Gateway, cause: &str) {
    wait_until(cause, || {
        Some(gateway.http().fetch("/readyz"))
            .filter(|ready| ready.status == 200 && ready.text().contains(cause))
    });
}

/// Waits until `framegate status` prints `text`. Lost redundancy is not an alarm, so the command succeeds.
pub(crate) fn wait_for_status(via: &Gateway, text: &str) {
    wait_until_slowly(text, || {
        let (code, output, _) = run(&["status", "--url", &via.address("http")], &[], via.home());
        (code == Some(0) && output.contains(text)).then_some(())
    });
}

pub(crate) fn hand_over(via: &Gateway, shard: &str, node: &str) -> Result<String, String> {
    let (code, output, error) =
        run(&["handover", shard, node, "--url", &via.address("http")], &[], via.home());
    if code == Some(0) { Ok(output) } else { Err(error) }
}
