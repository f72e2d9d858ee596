//! Reads at the moment at which a partition changes its owner.

use ringwork_test_support::cluster::{Cluster, send, texts};

/// With one copy, no other replica hides an empty answer of the new owner.
#[test]
fn a_new_owner_reads_what_it_was_sent() {
    let cluster = Cluster::apart(2, &["cluster.ring_size=32", "quorum.n_val=1"]);
    let address = cluster.address(0);
    let users = Vec::from_iter((0..32).map(|number| format!("user{number}")));
    for user in &users {
        assert_eq!(send(address, user, "hello", "").unwrap().status, 201);
    }

    std::thread::scope(|scope| {
        let join = scope.spawn(|| cluster.form());
        std::thread::scope(|scope| {
            for user in &users {
                scope.spawn(|| {
                    while !join.is_finished() {
                        texts(address, user, "").inspect(|texts| assert_eq!(*texts, ["hello"]));
                    }
                });
            }
        });
    });
}
