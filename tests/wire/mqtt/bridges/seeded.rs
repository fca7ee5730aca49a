//! A seeded test of a two-way bridge whose remote broker drops, delays and refuses packets, during disk alarms.
//!
//! | Variable | Meaning |
//! |---|---|
//! | `BRIDGE_SEED` | Selects the messages and the faults, 1 by default. Their timing is not reproducible. |
//! | `BRIDGE_ROUNDS` | The number of outages, 2 by default. |

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use harness::peers::mqtt::*;
use harness::{Gateway, wait_until};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{Rng as _, SeedableRng as _};

use super::super::alarms::start_with_alarm;
use super::super::subscriber;
use super::mock::{Mock, Reaction};
use super::{add_in, add_out, last_copies, refused, wait_for};

const MESSAGES: usize = 60;
const UP: [&str; 3] = ["t/up/a", "t/up/b", "t/up/c"];
const DOWN: [&str; 2] = ["t/down/a", "t/down/b"];
/// Five of these overflow the bridge's buffer.
const LARGE_BYTES: usize = 900_000;

/// The confirmed messages of each topic, in order.
type Confirmed = BTreeMap<String, Vec<String>>;

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|value| value.parse().expect("a number"))
}

/// Returns a round's reactions to the first attempts of its messages. Each kind of fault occurs, and the slow ones
/// occur once.
fn faults(rng: &mut StdRng) -> Vec<Reaction> {
    let mut faults =
        vec![Reaction::Drop, Reaction::Close, Reaction::Refuse(0x95), Reaction::Disconnect(0x90)];
    faults.extend([0x80, 0x97, 0x97].map(Reaction::Refuse));
    faults.extend((0..5).map(|_| Reaction::Delay(Duration::from_millis(rng.random_range(1..50)))));
    faults.resize(MESSAGES, Reaction::Accept);
    faults.shuffle(rng);
    faults
}

fn is_permanent(reaction: Reaction) -> bool {
    matches!(reaction, Reaction::Refuse(0x95) | Reaction::Disconnect(0x90))
}

/// Returns the numbers at the start of a topic's messages, without the copies that were repeated later.
fn arrivals(packets: &[Packet], topic: &str) -> Vec<String> {
    let packets = packets.iter().filter(|packet| packet.topic == topic);
    last_copies(packets.map(|packet| packet.body().trim_end().to_owned()).collect())
}

/// Returns the number of messages that the outgoing route has listed as problems.
fn listed(site: &Gateway) -> u64 {
    let list = site.admin().get("/problems");
    let problems = list["problems"].as_array().expect("a list").iter();
    problems
        .filter(|problem| problem["reason"] == "bridge_refused" && problem["destination"] == "out")
        .filter_map(|problem| problem["count"].as_u64())
        .sum()
}

#[test]
fn every_confirmed_message_arrives_in_order_or_is_listed_and_the_backlog_drains() {
    let seed = number("BRIDGE_SEED").unwrap_or(1);
    println!("BRIDGE_SEED={seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let (site, set_alarm) = start_with_alarm("");
    let cloud = Mock::new(|_| Reaction::Accept);
    let url = cloud.url("keep_alive=1");
    add_out(&site, "t.#", "t.#", &url);
    cloud.open();
    add_in(&site, "t.#", "t.#", &url);
    let mut device = v5("").open(&site);
    let mut at_site = subscriber(&site, &v5(""), "t/down/#", 1);
    let mut up = Confirmed::new();
    let mut down = Confirmed::new();
    let mut received = Vec::new();
    let mut unacceptable = 0;

    for round in 0..number("BRIDGE_ROUNDS").unwrap_or(2) {
        cloud.cut();
        let mut plan = HashMap::new();
        let mut set_aside = Vec::new();
        for (index, reaction) in faults(&mut rng).into_iter().enumerate() {
            let body = format!("{round}.{index}");
            let topic = *UP.choose(&mut rng).expect("a topic");
            device.publish(&message(topic, &body));
            if is_permanent(reaction) {
                unacceptable += 1;
                set_aside.push(body.clone());
            } else {
                up.entry(topic.to_owned()).or_default().push(body.clone());
            }
            plan.insert(body.clone(), reaction);

            let topic = *DOWN.choose(&mut rng).expect("a topic");
            let padding = " ".repeat(if round % 2 == 0 && index % 10 == 0 { LARGE_BYTES } else { 0 });
            cloud.state().deliver(message(topic, format!("{body}{padding}")));
            down.entry(topic.to_owned()).or_default().push(body);
        }
        cloud.state().react = Box::new(move |packet| match plan.get(&packet.body()).copied() {
            Some(reaction) if is_permanent(reaction) => reaction,
            _ => plan.remove(&packet.body()).unwrap_or(Reaction::Accept),
        });

        // As on a full disk, the alarm of an even round lasts until the backlog is gone.
        let pending_at_relief = if round % 2 == 0 { 0 } else { rng.random_range(0..MESSAGES as u64) };
        set_alarm(&site, true);
        cloud.open();
        let mut pending = MESSAGES as u64;
        while pending > 0 {
            let before = pending;
            pending = wait_until("a shorter backlog", || {
                site.admin().get("/routes/out")["pending"].as_u64().filter(|pending| *pending < before)
            });
            if (pending..before).contains(&pending_at_relief) {
                set_alarm(&site, false);
            }
        }
        wait_until("the acknowledgements", || cloud.state().queue.is_empty().then_some(()));
        received.extend(at_site.take_all());

        let accepted = cloud.state().accepted.clone();
        for (confirmed, packets) in [(&up, &accepted), (&down, &received)] {
            for (topic, bodies) in confirmed {
                assert_eq!(arrivals(packets, topic), *bodies, "{topic} in round {round}");
            }
        }
        assert!(accepted.iter().all(|packet| UP.contains(&&*packet.topic)), "an echo");
        wait_until("the problems", || (listed(&site) == unacceptable).then_some(()));
        set_aside.sort();
        assert_eq!(refused(&site, "out"), set_aside, "round {round}");
        site.admin().delete("/queues/out.refused");
    }
    assert_eq!(wait_for(&site, "out", "state", "running")["skipped"], unacceptable);
    assert_eq!(wait_for(&site, "in", "state", "running")["skipped"], 0);
}
