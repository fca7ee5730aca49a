//! Vhosts that are created and deleted at run time.

use framegate_broker::{BrokerError, Define, QueueSpec, Request};
use framegate_management::identity::ServedVhosts;

use super::*;

async fn define(broker: &Broker, define: Define) -> Result<(), BrokerError> {
    broker.call(&admin("root"), &name("shop"), Request::Define(define)).await.map(drop)
}

async fn declare(broker: &Broker) {
    let queue = QueueSpec { name: name("q"), durable: true, ..QueueSpec::default() };
    define(broker, Define::Queue(queue)).await.expect("a queue");
}

async fn has_queue(broker: &Broker) -> bool {
    define(broker, Define::QueuePassive(name("q"))).await.is_ok()
}

fn recreate() -> Vec<Change> {
    vec![Change::DeleteVhost { name: "shop".into() }, put_vhost("shop")]
}

#[tokio::test]
async fn vhost_keeps_its_data_until_it_is_deleted() {
    let server = Server::secured().await;
    server.apply(vec![put_vhost("shop"), put_user("ann", &[]), allow_reading("ann", "shop", ".*")]).await;
    declare(&server.broker).await;
    let server = server.restart(with_root("secret")).await;
    server.apply(vec![put_vhost("shop")]).await;
    assert!(has_queue(&server.broker).await);

    server.apply(recreate()).await;
    assert!(server.broker.has_vhost(&name("shop")) && !has_queue(&server.broker).await);
    assert!(server.identity.directory().user("ann").unwrap().permissions.is_empty());
}

#[tokio::test]
async fn shard_completes_a_missed_deletion_but_ignores_an_outdated_directory() {
    let primary = Server::secured().await;
    let other = Server::secured().await.broker;
    let outdated = primary.identity.directory();
    primary.apply(vec![put_vhost("shop")]).await;
    // Each call stands for a new owner of the other shard.
    let take_over = async |directory: &framegate_management::identity::Directory| {
        let mut vhosts = ServedVhosts::load(other.clone(), None).await.unwrap();
        vhosts.update(directory, |_| true).await.unwrap();
    };
    take_over(&primary.identity.directory()).await;
    declare(&other).await;
    take_over(&outdated).await;
    assert!(has_queue(&other).await);

    primary.apply(recreate()).await;
    take_over(&primary.identity.directory()).await;
    assert!(other.has_vhost(&name("shop")) && !has_queue(&other).await);
}

/// Updates `shard` as a new owner would.
async fn take_over(shard: &Broker, primary: &Server) {
    let mut vhosts = ServedVhosts::load(shard.clone(), None).await.expect("the recorded vhosts");
    vhosts.update(&primary.identity.directory(), |_| true).await.expect("an update");
}

#[tokio::test]
async fn shard_keeps_its_data_under_another_history_of_shard_0() {
    let older = Server::secured().await;
    let lost = Server::secured().await;
    older.apply(vec![put_vhost("shop")]).await;
    older.apply(vec![Change::DeleteVhost { name: "shop".into() }]).await;
    let shard = Server::secured().await.broker;
    let deleted_at_ms = framegate_adaptor_api::util::now_ms();
    while framegate_adaptor_api::util::now_ms() <= deleted_at_ms + 1 {
        tokio::task::yield_now().await;
    }
    // The same revision creates the vhost in both histories.
    lost.apply(vec![put_vhost("shop")]).await;
    take_over(&shard, &lost).await;
    declare(&shard).await;
    take_over(&shard, &older).await;

    let recreated = Server::secured().await;
    for vhost in ["a", "b", "shop"] {
        recreated.apply(vec![put_vhost(vhost)]).await;
        take_over(&shard, &recreated).await;
        assert!(has_queue(&shard).await, "after adding {vhost}");
    }
    recreated.apply(recreate()).await;
    take_over(&shard, &recreated).await;
    assert!(!has_queue(&shard).await);
}

#[tokio::test]
async fn outdated_directory_does_not_expose_a_new_vhost_to_an_earlier_deletion() {
    let primary = Server::secured().await;
    let shard = Server::secured().await.broker;
    primary.apply(vec![put_vhost("shop")]).await;
    let created = primary.identity.directory();
    primary.apply(vec![Change::DeleteVhost { name: "shop".into() }]).await;
    let deleted = primary.identity.directory();
    primary.apply(vec![put_vhost("shop")]).await;
    take_over(&shard, &primary).await;
    declare(&shard).await;

    let mut vhosts = ServedVhosts::load(shard.clone(), None).await.unwrap();
    for directory in [created, deleted, primary.identity.directory()] {
        vhosts.update(&directory, |_| true).await.unwrap();
        assert!(has_queue(&shard).await, "{directory:?}");
    }
}

#[tokio::test]
async fn shard_deletes_a_vhost_that_came_and_went_between_two_directories() {
    let primary = Server::secured().await;
    let other = Server::secured().await.broker;
    let outdated = primary.identity.directory();
    primary.apply(vec![put_vhost("shop")]).await;
    let mut earlier_owner = ServedVhosts::load(other.clone(), None).await.unwrap();
    earlier_owner.update(&primary.identity.directory(), |_| true).await.unwrap();
    primary.apply(vec![Change::DeleteVhost { name: "shop".into() }]).await;

    let mut vhosts = ServedVhosts::load(other.clone(), None).await.unwrap();
    vhosts.update(&outdated, |_| true).await.unwrap();
    assert!(other.has_vhost(&name("shop")));
    vhosts.update(&primary.identity.directory(), |_| true).await.unwrap();
    assert!(!other.has_vhost(&name("shop")));
}
