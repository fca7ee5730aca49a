//! The cost of one change does not depend on the number of entries.

use super::*;

/// Returns the allocations of 50 single changes after `existing` others. The runtime has one thread, so that
/// they include storing the entries, updating the directory and serving the vhosts.
fn allocations(existing: usize, change: fn(&str) -> Change) -> u64 {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let server = runtime.block_on(Server::secured());
    runtime.block_on(server.apply((0..existing).map(|i| change(&format!("old-{i}"))).collect()));
    let create = || {
        for i in 0..50 {
            let outcomes = runtime.block_on(server.apply(vec![change(&format!("new-{i}"))]));
            assert_eq!(outcomes, [Outcome::Created]);
        }
    };
    allocation_counter::measure(create).count_total
}

#[test]
fn a_new_user_costs_the_same_among_many() {
    let [few, many] = [20, 3000].map(|existing| allocations(existing, |name| put_user(name, &[])));
    assert!(many < 2 * few, "{few} allocations among few, {many} among many");
}

#[test]
fn a_new_vhost_costs_the_same_among_many() {
    let [few, many] = [20, 3000].map(|existing| allocations(existing, put_vhost));
    assert!(many < 3 * few, "{few} allocations among few, {many} among many");
}

#[tokio::test]
async fn users_and_vhosts_are_listed_by_name() {
    let server = Server::secured().await;
    let names: Vec<_> = (0..100).map(|i| format!("a{i:03}")).collect();
    server.apply(names.iter().rev().flat_map(|name| [put_user(name, &[]), put_vhost(name)]).collect()).await;
    let directory = server.identity.directory();
    assert!(directory.users().map(|user| &user.name).take(100).eq(&names));
    assert!(directory.vhosts().map(|vhost| &vhost.name).skip(1).eq(&names));
}
