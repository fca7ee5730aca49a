//! What a mirror learns about a publish without a connection when the owner stops.

use std::pin::pin;

use framegate_broker::mirror::{Attempt, Channel, attempt_publish, serve_requests};
use framegate_broker::{Publish, PublishKind, Request};
use tokio::sync::watch;
use tokio::task::{JoinSet, yield_now};

use crate::mirrored_feeds::start_mirror;
use crate::support::{anyone, frame, name, start};

#[tokio::test]
async fn a_stopping_owner_answers_the_publish_that_it_took_and_returns_one_in_transit() {
    for (has_arrived, expected) in [(true, Attempt::Answered), (false, Attempt::NotTaken)] {
        let owner = start().0;
        let mirror = start_mirror();
        let (drain, draining) = watch::channel(false);
        // The messages for the owner pass through `link`.
        let (at_mirror, mut at_owner) = Channel::pair();
        let (mut spare, mut link) = Channel::pair();
        std::mem::swap(&mut at_owner.incoming, &mut spare.incoming);
        link.incoming = spare.incoming;
        // The stop begins as soon as the owner has taken a publish.
        let on_admit = drain.clone();
        let admit = move |_: u64| {
            on_admit.send_replace(true);
            Some(on_admit.subscribe())
        };
        let mut tasks = JoinSet::new();
        let linked = mirror.clone();
        tasks.spawn(async move { linked.run_requests(at_mirror).await });
        tasks.spawn(async move {
            let find_login = Box::new(|_: &str| Ok(None));
            serve_requests(&owner, Box::new(|_| None), find_login, &admit, draining, at_owner).await;
        });
        while !mirror.passes_publishes() {
            yield_now().await;
        }

        let user = anyone();
        let vhost = name("/");
        let publish = Publish { kind: PublishKind::Topic, ..Publish::to_topic(name("t"), frame("a")) };
        let call = pin!(mirror.broker().call(&user, &vhost, Request::Publish(publish)));
        let ((result, attempt), ()) = tokio::join!(attempt_publish(0, call), async {
            let batch = link.incoming.recv().await.expect("a batch");
            if has_arrived {
                link.outgoing.send(batch).await.expect("an open channel");
            } else {
                drain.send_replace(true);
            }
        });
        assert!(attempt == expected, "{result:?}");
        assert_eq!(result.is_ok(), has_arrived);
    }
}
