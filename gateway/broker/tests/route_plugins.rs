//! A route whose plugin fails is blocked, and affects nothing else.

use std::sync::Arc;
use std::time::Duration;

use framegate_broker::routes::relay::{RelayPlugin, Task};
use framegate_broker::routes::{
    Predicate, RemoteUrl, RouteHooks, RouteInfo, RouteSpec, RouteState, Routes, Startup,
};
use framegate_broker::{Limits, Publish, Request};

use crate::support::{Client, anyone, frame, name, start, start_on};

fn injected<T>() -> T {
    panic!("injected")
}

fn failing_task<T: 'static>() -> Task<T> {
    Box::pin(async { injected() })
}

const FAULTY_RELAY: RelayPlugin = RelayPlugin {
    protocol: "faulty",
    schemes: [("x", "x"); 2],
    session_queues: &[],
    check: |_| injected(),
    run: |_| failing_task(),
    release: |_, _, _| failing_task(),
};

fn with_filter(compile: fn(&str) -> Result<Predicate, String>) -> RouteHooks {
    RouteHooks { filter: Some(Arc::new(compile)), ..RouteHooks::default() }
}

fn spec() -> RouteSpec {
    RouteSpec::new("topic:t".parse().expect("valid"), "queue:q".parse().expect("valid"))
}

async fn wait_until_blocked(routes: &Routes) -> RouteInfo {
    let blocked = async {
        loop {
            let route = routes.list(&anyone(), &name("/")).await.expect("list failed").remove(0);
            if route.state == RouteState::Blocked {
                return route;
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), blocked).await.expect("the route is not blocked")
}

#[tokio::test]
async fn a_stored_filter_that_no_longer_compiles_blocks_its_route_and_keeps_its_messages() {
    let (broker, store) = start();
    let vhosts = [name("/")];
    let mut spec = spec();
    spec.filter = Some("f()".to_owned());
    let working = with_filter(|_| Ok(Arc::new(|_, _| true)));
    Routes::start(&broker, &vhosts, &[], Startup::default(), working.clone())
        .await
        .unwrap()
        .add(&anyone(), spec)
        .await
        .unwrap();
    broker.stop().await.unwrap();

    let broker = start_on(&store, Limits::default());
    let broken = with_filter(|_| Err("unknown function".to_owned()));
    let routes = Routes::start(&broker, &vhosts, &[], Startup::default(), broken).await.unwrap();
    let publish = Request::Publish(Publish::to_topic(name("t"), frame("kept")));
    broker.call(&anyone(), &vhosts[0], publish).await.unwrap();
    let route = wait_until_blocked(&routes).await;
    assert_eq!(
        (route.error.as_deref(), route.pending),
        (Some("invalid filter \"f()\": unknown function"), 1)
    );
    broker.stop().await.unwrap();

    let broker = start_on(&store, Limits::default());
    let _routes = Routes::start(&broker, &vhosts, &[], Startup::default(), working).await.unwrap();
    let mut client = Client::new(&broker);
    client.consume(1, "q", None).await;
    assert_eq!(client.texts(1).await, ["kept"]);
}

#[tokio::test]
async fn a_relay_plugin_that_panics_blocks_only_its_route() {
    let (broker, _store) = start();
    let user = anyone();
    let vhost = name("/");
    let hooks = RouteHooks { relay: Some(&FAULTY_RELAY), ..RouteHooks::default() };
    let routes = Routes::start(&broker, &[name("/")], &[], Startup::default(), hooks).await.unwrap();
    routes.set_dialer(Arc::new(|_| failing_task()));
    let mut remote = spec();
    let mut local = spec();
    remote.from_url = Some(RemoteUrl::new("x://"));
    let error = routes.add(&user, remote).await.unwrap_err().to_string();
    assert!(error.ends_with("the relay plugin failed"), "{error}");

    local.from_vhost = Some("other".to_owned());
    routes.add(&user, local).await.unwrap();
    assert_eq!(wait_until_blocked(&routes).await.error.as_deref(), Some("the relay plugin failed"));
    routes.delete(&user, &vhost, &spec().name(), false).await.unwrap();
    routes.add(&user, spec()).await.unwrap();
}
