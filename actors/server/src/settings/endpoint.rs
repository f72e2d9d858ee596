//! Syntax checks for `host:port` endpoints and web origins. No names are resolved.

use std::net::{IpAddr, Ipv6Addr};

/// Maximum length of a host name, as in DNS.
const HOST_BYTES_MAX: usize = 253;

/// Whether the text is `host:port`, with an IPv6 address in brackets. Port 0 and unspecified addresses are rejected,
/// because other nodes cannot connect to them.
pub fn is_endpoint(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else { return false };
    let digits = !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
    digits && port.parse::<u16>().is_ok_and(|port| port > 0) && is_host(host)
}

/// Whether the text is a web origin: scheme, host and optional port. Apps and extensions have their own schemes.
pub(super) fn is_origin(text: &str) -> bool {
    let Some((scheme, authority)) = text.split_once("://") else { return false };
    let has_port = !authority.ends_with(']') && authority.contains(':');
    let is_scheme = scheme.starts_with(|first: char| first.is_ascii_alphabetic())
        && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte));
    // No browser sends an origin with one of these.
    let has_pages = !["file", "ftp", "ws", "wss"].contains(&scheme);
    is_scheme && has_pages && if has_port { is_endpoint(authority) } else { is_host(authority) }
}

fn is_host(host: &str) -> bool {
    if let Some(address) = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        return address.parse::<Ipv6Addr>().is_ok_and(|address| !address.is_unspecified());
    }
    if let Ok(address) = host.parse::<IpAddr>() {
        return address.is_ipv4() && !address.is_unspecified();
    }
    let label = |label: &str| {
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
    };
    // An all-digit last label indicates a mistyped IP address. No resolver accepts it as a name.
    let last = host.rsplit('.').next().unwrap_or_default();
    host.len() <= HOST_BYTES_MAX
        && host.split('.').all(label)
        && !last.bytes().all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn names_and_addresses_with_a_port_are_endpoints() {
        for right in ["10.0.0.1:8099", "[::1]:1", "n1:65535", "n1.rack-2.example:8099", "node_1:8099"] {
            assert!(is_endpoint(right), "{right}");
        }
        for wrong in [
            "",
            ":",
            "n1",
            "n1:",
            ":8099",
            "n1:0",
            "n1:65536",
            "n1:+1",
            "n1:1 ",
            " n1:1",
            "0.0.0.0:1",
            "[::]:1",
            "::1:8099",
            "[::1]",
            "[n1]:1",
            "-n1:1",
            "n1-:1",
            "a..b:1",
            "10.0.0:1",
            "10.0.0.256:1",
            "http://n1:1",
            "n1:1/",
            "ä:1",
            "u@n1:1",
            "n1:1,n2:1",
            "[10.0.0.1]:1",
        ] {
            assert!(!is_endpoint(wrong), "{wrong}");
        }
        assert!(!is_endpoint(&format!("{}:1", "a".repeat(64))));
        assert!(!is_endpoint(&format!("{}:1", "a.".repeat(200))));
    }

    #[test]
    fn web_sites_have_a_scheme_and_no_path() {
        for right in [
            "https://shop.example",
            "http://localhost:3000",
            "https://[::1]",
            "http://10.0.0.1:1",
            "capacitor://localhost",
            "chrome-extension://abcdefgh",
        ] {
            assert!(is_origin(right), "{right}");
        }
        for wrong in
            ["", "*", "shop.example", "ftp://a", "https://a/", "https://a/b", "https://a:0", "https://"]
        {
            assert!(!is_origin(wrong), "{wrong}");
        }
    }

    proptest! {
        #[test]
        fn every_reachable_socket_address_is_an_endpoint(address: std::net::SocketAddr) {
            let reachable = address.port() > 0 && !address.ip().is_unspecified();
            let scoped = matches!(address, std::net::SocketAddr::V6(v6) if v6.scope_id() != 0);
            prop_assert_eq!(is_endpoint(&address.to_string()), reachable && !scoped);
        }

        #[test]
        fn arbitrary_text_does_not_panic(text: String) {
            let _ = is_endpoint(&text);
        }
    }
}
