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
    let (primary, other) = (Server::secured().await, Server::secured().await.broker);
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

#[tokio::test]
async fn shard_deletes_a_vhost_that_came_and_went_between_two_directories() {
    let (primary, other) = (Server::secured().await, Server::secured().await.broker);
    let outdated = primary.identity.directory();
    primary.apply(vec![put_vhost("shop")]).await;
    let mut earlier_owner = ServedVhosts::load(other.clone(), None).await.unwrap();
    earlier_owner.update(&primary.identity.directory(), |_| true).await.unwrap();
    primary.apply(vec![Change::DeleteVhost { name: "shop".into() }]).await;

    let mut vhosts = ServedVhosts::load(other.clone(), None).await.unwrap();
    vhosts.update_changed(&outdated, |_| true).await.unwrap();
    assert!(other.has_vhost(&name("shop")));
    vhosts.update_changed(&primary.identity.directory(), |_| true).await.unwrap();
    assert!(!other.has_vhost(&name("shop")));
}
