//! Network namespaces joined by two bridges: one between the nodes, which tests can cut, and one for clients, which
//! stays connected. Needs root and `ip`. Everything is removed afterwards, even if the test fails.

use std::net::{IpAddr, Ipv4Addr};
use std::process::Command;
use std::sync::atomic::{AtomicU8, Ordering};

/// A set of namespaces and their bridges.
pub(super) struct Namespaces {
    /// Distinct between tests that run at the same time, and short: names of links have at most 15 bytes.
    tag: String,
    subnet: u8,
    count: u8,
}

fn ip(arguments: &str) -> Result<(), String> {
    let output = Command::new("ip").args(arguments.split(' ')).output().map_err(|error| error.to_string())?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("ip {arguments}: {}", String::from_utf8_lossy(&output.stderr).trim_end()))
}

impl Namespaces {
    /// Creates the namespaces, or returns the reason why this machine cannot.
    pub(super) fn create(count: u8) -> Result<Self, String> {
        static NEXT: AtomicU8 = AtomicU8::new(0);
        // Another run may use a subnet, or may have left it behind when it was killed.
        let routes = Command::new("ip").arg("route").output().map_err(|error| error.to_string())?;
        let routes = String::from_utf8_lossy(&routes.stdout);
        for _ in 0..128 {
            let (process, number) = (std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
            let subnet = process.to_le_bytes()[0].wrapping_mul(8).wrapping_add(number.wrapping_mul(2));
            if !routes.contains(&format!("10.217.{}.0/24", subnet + 1)) {
                let made = Self { tag: format!("rw{process}x{number}"), subnet, count };
                return made.build().map(|()| made);
            }
        }
        Err("all subnets of 10.217.0.0/16 are in use".to_owned())
    }

    fn build(&self) -> Result<(), String> {
        let tag = &self.tag;
        for (network, bridge) in [("cl", 0), ("mg", 1)] {
            ip(&format!("link add {tag}{network} type bridge"))?;
            if bridge == 1 {
                let host = self.address(1, 254);
                ip(&format!("addr add {host}/24 dev {tag}{network}"))?;
            }
            ip(&format!("link set {tag}{network} up"))?;
        }
        for number in 1..=self.count {
            let namespace = self.name(number);
            ip(&format!("netns add {namespace}"))?;
            ip(&format!("-n {namespace} link set lo up"))?;
            for (network, bridge) in [("cl", 0), ("mg", 1)] {
                let (link, address) = (format!("{tag}{network}{number}"), self.address(bridge, number));
                ip(&format!("link add {link} type veth peer name {network} netns {namespace}"))?;
                ip(&format!("link set {link} master {tag}{network} up"))?;
                ip(&format!("-n {namespace} addr add {address}/24 dev {network}"))?;
                ip(&format!("-n {namespace} link set {network} up"))?;
            }
        }
        Ok(())
    }

    fn address(&self, bridge: u8, host: u8) -> IpAddr {
        IpAddr::V4(Ipv4Addr::new(10, 217, self.subnet + bridge, host))
    }

    /// The name of the namespace of a node, counted from 1.
    pub(super) fn name(&self, number: u8) -> String {
        format!("{}-{number}", self.tag)
    }

    /// The node's address on the cluster network.
    pub(super) fn among_nodes(&self, number: u8) -> IpAddr {
        self.address(0, number)
    }

    /// The node's address on the client network, reachable even while the node is cut off.
    pub(super) fn reached_at(&self, number: u8) -> IpAddr {
        self.address(1, number)
    }

    /// Breaks the path between two nodes; others still reach both. The packets go to a machine that does not exist.
    pub(super) fn break_path(&self, one: u8, other: u8) {
        for (from, to) in [(one, other), (other, one)] {
            let (namespace, address) = (self.name(from), self.address(0, to));
            let nobody = format!(
                "-n {namespace} neigh replace {address} lladdr 02:00:00:00:00:01 nud permanent dev cl"
            );
            ip(&nobody).unwrap();
        }
    }

    /// Detaches a node from the cluster bridge. Packets in both directions are dropped silently.
    pub(super) fn cut_off(&self, number: u8) {
        ip(&format!("link set {}cl{number} nomaster", self.tag)).unwrap();
    }

    /// Reattaches a node to the cluster bridge.
    pub(super) fn heal(&self, number: u8) {
        ip(&format!("link set {0}cl{number} master {0}cl", self.tag)).unwrap();
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        for number in 1..=self.count {
            let _ = ip(&format!("netns del {}", self.name(number)));
            // Deleting a namespace also deletes its links. Remove any links that remain.
            let _ = ip(&format!("link del {}cl{number}", self.tag));
            let _ = ip(&format!("link del {}mg{number}", self.tag));
        }
        let _ = ip(&format!("link del {}cl", self.tag));
        let _ = ip(&format!("link del {}mg", self.tag));
    }
}
