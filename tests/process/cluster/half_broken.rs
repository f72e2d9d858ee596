//! Networks that carry heartbeats, but no data.

use ringwork_test_support::address::own_address;
use ringwork_test_support::cluster::Cluster;
use ringwork_test_support::steps::done;
use ringwork_test_support::wait::wait_until;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A proxy. While the result is true, new connections lose their large writes towards `to`, as with a wrong MTU.
fn narrow_path(at: SocketAddr, to: SocketAddr) -> Arc<AtomicBool> {
    let pass = |mut from: TcpStream, mut to: TcpStream, bytes_max: usize| {
        std::thread::spawn(move || {
            let mut buffer = vec![0; 64 * 1024];
            while let Ok(count @ 1..) = from.read(&mut buffer) {
                if count <= bytes_max && to.write_all(&buffer[..count]).is_err() {
                    break;
                }
            }
            let _ = to.shutdown(Shutdown::Both);
        })
    };

    let (listener, is_narrow) = (TcpListener::bind(at).unwrap(), Arc::new(AtomicBool::new(false)));
    let for_thread = is_narrow.clone();
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(server) = TcpStream::connect(to) else { continue };
            pass(server.try_clone().unwrap(), client.try_clone().unwrap(), usize::MAX);
            pass(client, server, if for_thread.load(Ordering::Relaxed) { 1400 } else { usize::MAX });
        }
    });
    is_narrow
}

#[test]
fn doctor_names_the_direction_in_which_large_messages_are_lost() {
    let mut cluster = Cluster::start(2, &["cluster.ring_size=12"]);
    let advertised = own_address();
    let mut is_narrow = Arc::default();
    cluster.add_with(|launch| {
        is_narrow = narrow_path(advertised, launch.cluster);
        launch.set(&[&format!("cluster.advertise={advertised}")])
    });
    let ask = |step: &str| cluster.ask(0, "POST", &format!("/admin/cluster/{step}"), "");
    wait_until("n3 is admitted", || ask("plan").status == 200 && ask("commit").status == 200);
    cluster.wait_settled();

    let safety = || cluster.ask(0, "GET", "/admin/safety", "").json();
    wait_until("a node may stop", || safety()["safe"] == true);

    is_narrow.store(true, Ordering::Relaxed);
    let doctor = cluster.node(1).run(&["doctor"]);
    let said = String::from_utf8_lossy(&doctor.stdout);
    assert!(
        said.contains("large messages from n1 do not arrive at n3") && !said.contains("from n3"),
        "{said}"
    );
    assert_eq!((doctor.status.code(), safety()["safe"].as_bool()), (Some(1), Some(false)));

    is_narrow.store(false, Ordering::Relaxed);
    wait_until("a node may stop again", || safety()["safe"] == true);
}

#[test]
fn a_node_that_takes_no_data_at_its_advertised_address_is_not_admitted() {
    let mut cluster = Cluster::apart(1, &["cluster.ring_size=12"]);
    let advertised = own_address();
    let mut is_narrow = Arc::default();
    let joiner = cluster.add_with(|launch| {
        is_narrow = narrow_path(advertised, launch.cluster);
        launch.set(&[&format!("cluster.advertise={advertised}")])
    });
    cluster.wait_seen(joiner, "up");

    is_narrow.store(true, Ordering::Relaxed);
    assert!(done(&cluster, 0, "plan", "")["warnings"].to_string().contains("n2 cannot join"));
    let refused = cluster.ask(0, "POST", "/admin/cluster/commit", "");
    assert!(refused.status == 409 && refused.body.contains("cluster.advertise"), "{refused:?}");

    is_narrow.store(false, Ordering::Relaxed);
    cluster.form();
}
