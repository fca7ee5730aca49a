//! A panic in a plugin's callback affects only what that callback was asked about.

use std::io::Read as _;
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use framegate_adaptor_api::internal::route_hooks;
use framegate_adaptor_api::payload::Converter;
use framegate_adaptor_api::state::{StatusLists, Views};
use framegate_adaptor_api::{Inbound, ServerState};
use framegate_broker::routes::{Endpoint, RouteSpec, Routes, Startup};
use framegate_broker::{
    Broker, BrokerError, Config, HeaderTable, HeaderValue, HeadersFn, Hooks, LoginValidator, Name, Principal,
    Query, Reply, Request, Revocation,
};
use framegate_frame::{Frame, FrameKind, Limits};
use framegate_storage_memory::MemoryStore;
use harness::lines::Lines;
use harness::wait::WAIT_MAX;
use harness::{Gateway, Options, wait_until};
use serde_json::json;

use super::start;

/// Panics when it is asked, and when it is dropped.
#[derive(Debug, Default)]
struct Faulty;

impl LoginValidator for Faulty {
    fn revocation(&self, _: &Principal, _: &str) -> Option<Revocation> {
        panic!("injected")
    }
}

impl Drop for Faulty {
    fn drop(&mut self) {
        assert!(std::thread::panicking(), "injected");
    }
}

fn injected<T>() -> T {
    panic!("injected")
}

#[test]
fn a_group_filter_that_panics_accepts_the_event_and_stops_nothing() {
    let gateway = Gateway::start_with(Options::default().config(
        "[listeners.stateful]\naddr = '127.0.0.1:0'\n[auth]\nallow_anonymous = true\n\
         [[auth.tokens]]\nname = 'ann'\ntoken = 'ann'\npermissions = [{ configure = '.*', read = '.*' }]\n",
    ));
    let mut member = Lines::open(&gateway.address("stateful"));
    assert_eq!(member.call("LOGIN ann /"), "1 OK");
    assert_eq!([member.call("JOIN t"), member.line()], ["2 OK", "2 OK"]);
    for body in ["other", "panic", "match"] {
        gateway
            .http()
            .header("Content-Type", "text/plain")
            .publish_bytes("t", body.as_bytes())
            .expect_status(202);
    }
    let deliveries = [member.line(), member.line()];
    assert!(deliveries[0].ends_with("panic") && deliveries[1].ends_with("match"), "{deliveries:?}");
    // The filter also panics when the shard drops it.
    drop(member);
    wait_until("the filter to be dropped", || gateway.log().contains("destructor panicked").then_some(()));
    gateway.http().header("Content-Type", "text/plain").publish_bytes("t", b"match").expect_status(202);
}

#[test]
fn a_listener_and_the_metrics_outlive_a_panic_in_a_constructor_or_a_counter() {
    let gateway = start("[listeners.faulty]\nkind = 'stateful'\naddr = '127.0.0.1:0'\n");
    for _ in 0..2 {
        let mut socket = TcpStream::connect(gateway.address("faulty")).expect("the listener accepts");
        socket.set_read_timeout(Some(WAIT_MAX)).expect("timeout");
        assert_eq!(socket.read(&mut [0]).expect("an orderly close"), 0);
    }
    wait_until("both panics", || (gateway.log().matches("session panicked").count() == 2).then_some(()));
    assert_eq!(gateway.http().fetch("/metrics").status, 200);
    wait_until("the counter's panic", || gateway.log().contains("counter panicked").then_some(()));
}

#[test]
fn a_header_reader_that_panics_refuses_a_publish_and_stops_no_route() {
    static IS_BROKEN: AtomicBool = AtomicBool::new(false);
    fn read(_: &Frame, _: &mut dyn FnMut(&str, HeaderValue<'_>)) {
        assert!(!IS_BROKEN.load(Ordering::Relaxed), "injected");
    }
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let [vhost, source, target] = ["/", "source", "target"].map(Name::from_static);
    let config = Config {
        vhosts: vec![vhost.clone()],
        hooks: Hooks { headers: HeaderTable::new([("faulty", read as HeadersFn)]), ..Hooks::default() },
        ..Config::default()
    };
    let broker = Broker::start(Arc::new(MemoryStore::new()), config).expect("a broker");
    let user = Principal::unrestricted(vhost.clone());
    let call = |request| runtime.block_on(broker.call(&user, &vhost, request));
    let publish = |attribute| {
        let frame =
            Frame::build(FrameKind::Event, [(attribute, "x")], b"", &Limits::GATEWAY).expect("a frame");
        call(Request::Publish(Inbound::new(frame).into_queue_publish(source.clone())))
    };
    publish("~faulty").expect("stored");
    IS_BROKEN.store(true, Ordering::Relaxed);
    assert!(matches!(publish("~faulty"), Err(BrokerError::Invalid { .. })));
    publish("plain").expect("stored");

    let mut route = RouteSpec::new(Endpoint::Queue(source.clone()), Endpoint::Queue(target.clone()));
    route.filter = Some("NOT EXISTS color".to_owned());
    let hooks = route_hooks(Converter::default());
    let _routes = runtime
        .block_on(Routes::start(&broker, std::slice::from_ref(&vhost), &[route], Startup::default(), hooks))
        .expect("routes");
    let ready = |queue: &Name| match call(Request::Query(Query::Queue(queue.clone()))) {
        Ok(Reply::Queue(queue)) => queue.ready,
        _ => 0,
    };
    wait_until("one message in each queue", || ([&source, &target].map(ready) == [1, 1]).then_some(()));
    runtime.block_on(broker.stop()).expect("stopped");
}

#[test]
fn a_validator_that_panics_revokes_the_login() {
    let user = Principal::unrestricted(Name::from_static("ann")).with_validator(Arc::new(Faulty));
    assert_eq!(user.revocation("/"), Some(Revocation::PermissionsReduced));
}

#[test]
fn a_destructor_that_panics_does_not_keep_other_state_alive() {
    let state = ServerState::default();
    drop(state.get::<Faulty>());
    let other = Arc::downgrade(&state.get::<u8>());
    drop(state);
    assert!(other.upgrade().is_none());
}

#[tokio::test]
async fn a_status_provider_that_panics_hides_no_other() {
    let views = Views::default();
    views.show("faulty", || async { injected() });
    views.show("good", || async { json!(1) });
    assert_eq!(views.read().await, json!({"good": 1}));

    let lists = StatusLists::default();
    let vhost = Name::from_static("/");
    lists.provide(&vhost, "list", "faulty", || async { injected() });
    lists.provide(&vhost, "list", "good", || async { vec![json!(1)] });
    assert_eq!(lists.read(&vhost, "list").await, [json!(1)]);
}
