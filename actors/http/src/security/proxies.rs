//! Trusted proxies, and the address of the client behind them. It is used to count failed logins and in logs, never to
//! grant access.

use actix_web::http::header::{HeaderMap, X_FORWARDED_FOR};
use ipnet::IpNet;
use std::net::{IpAddr, SocketAddr};

/// The networks whose `X-Forwarded-For` is believed.
#[derive(Default)]
pub struct Proxies(Vec<IpNet>);

impl Proxies {
    /// Parses addresses and networks with commas between them, or `none`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let network = |word: &str| {
            let parsed = word.parse().or_else(|_| word.parse::<IpAddr>().map(IpNet::from));
            parsed.map_err(|_| format!("{word:?} is neither an address nor a network such as 10.0.0.0/24"))
        };
        let words = text.split([',', ' ']).filter(|word| !word.is_empty() && *word != "none");
        words.map(network).collect::<Result<_, _>>().map(Self)
    }

    /// The last address on a request's way that is not a trusted proxy. A client can invent those before it.
    pub(super) fn client(&self, peer: IpAddr, headers: &HeaderMap) -> IpAddr {
        self.client_behind(peer, headers.get_all(X_FORWARDED_FOR).map(|line| line.as_bytes()))
    }

    pub(super) fn client_behind<'a>(
        &self,
        peer: IpAddr,
        lines: impl DoubleEndedIterator<Item = &'a [u8]>,
    ) -> IpAddr {
        let mut hops = lines.rev().flat_map(|line| line.rsplit(|byte| *byte == b',')).map(|hop| {
            let hop = std::str::from_utf8(hop).ok()?.trim();
            hop.trim_matches(['[', ']'])
                .parse()
                .or_else(|_| hop.parse::<SocketAddr>().map(|hop| hop.ip()))
                .ok()
        });

        let mut client = peer;
        while self.0.iter().any(|network| network.contains(&client.to_canonical()))
            && let Some(Some(before)) = hops.next()
        {
            client = before;
        }
        client
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn believes_trusted_hops_only() {
        let proxies = Proxies::parse("10.0.0.0/24, ::1").unwrap();
        for (peer, forwarded, client) in [
            ("10.0.0.7", "192.0.2.1, 192.0.2.2, 10.0.0.8", "192.0.2.2"),
            ("::1", "[2001:db8::1]:4711", "2001:db8::1"),
            ("10.0.1.7", "192.0.2.1", "10.0.1.7"),
            ("10.0.0.7", "192.0.2.1, unknown", "10.0.0.7"),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(X_FORWARDED_FOR, forwarded.parse().unwrap());
            assert_eq!(proxies.client(peer.parse().unwrap(), &headers).to_string(), client);
        }
        assert!(Proxies::parse("proxy.example").is_err());
    }
}
