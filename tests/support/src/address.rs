//! Addresses that must be known before a node starts, or stay free while it is down. All other nodes bind port 0.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::sync::atomic::{AtomicU32, Ordering};

pub const HTTP_PORT: u16 = 8098;
pub const CLUSTER_PORT: u16 = 8099;

/// Hosts that a process can use before it reaches those of the next process id.
const HOSTS_PER_PROCESS: u32 = 1000;

/// Returns an unused loopback host that differs between concurrent tests.
pub fn own_loopback() -> IpAddr {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let first = std::process::id().wrapping_mul(HOSTS_PER_PROCESS);
    for _ in 0..HOSTS_PER_PROCESS {
        let number = first.wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed));
        let [_, _, high, middle] = (number / 250).to_be_bytes();
        let host = IpAddr::V4(Ipv4Addr::new(127, 100 + high % 128, middle, (number % 250) as u8 + 2));

        // A killed test run can leave nodes behind.
        let is_free = |port| TcpListener::bind((host, port)).is_ok();
        if is_free(HTTP_PORT) && is_free(CLUSTER_PORT) {
            return host;
        }
    }
    panic!("ports {HTTP_PORT} and {CLUSTER_PORT} are not free on any loopback host");
}

/// Returns an address on a loopback host of its own.
pub fn own_address() -> SocketAddr {
    SocketAddr::new(own_loopback(), HTTP_PORT)
}
