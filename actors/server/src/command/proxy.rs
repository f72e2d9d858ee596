//! Connects to an HTTPS server through the proxy in `HTTPS_PROXY`. awc has no proxies of its own.

use actix_tls::connect::{ConnectError, ConnectInfo, Connection, Connector};
use actix_web::dev::Service;
use actix_web::http::Uri;
use base64::prelude::{BASE64_STANDARD, Engine};
use ringwork_http::percent;
use std::io;
use std::net::IpAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const ANSWER_BYTES_MAX: usize = 16 * 1024;

/// A proxy that speaks plain HTTP, and opens tunnels with `CONNECT`.
#[derive(Clone)]
pub(crate) struct Proxy {
    /// The host and the port; `None` if its URL is not understood, which matters only to the requests that need it.
    address: Option<String>,
    /// The line of the header with its login, if it has one.
    login: String,
    /// The entries of `NO_PROXY`.
    exceptions: Vec<String>,
}

/// Whether an entry of `NO_PROXY` covers a host: as `*`, as its name or a domain above that, or as a network.
fn covers(entry: &str, host: &str) -> bool {
    let bits = |text: &str| match text.trim_matches(['[', ']']).parse().ok()? {
        IpAddr::V4(address) => Some((u128::from(address.to_bits()), 32_u32)),
        IpAddr::V6(address) => Some((address.to_bits(), 128)),
    };
    let (network, length) = entry.split_once('/').unwrap_or((entry, "128"));
    if let (Some((network, width)), Some((host, host_width)), Ok(length)) =
        (bits(network), bits(host), length.parse())
    {
        return width == host_width
            && (network ^ host).checked_shr(width.saturating_sub(length)).unwrap_or(0) == 0;
    }

    let domain = entry.trim_start_matches(['*', '.']);
    entry == "*" || host.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

impl Proxy {
    /// The proxy that the environment names, if any.
    pub(crate) fn from_environment() -> Option<Self> {
        let variable = |name: &str| {
            let values = [name.to_lowercase(), name.to_owned()].map(std::env::var);
            values.into_iter().flatten().find(|value| !value.trim().is_empty())
        };
        let exceptions = variable("NO_PROXY").unwrap_or_default();
        variable("HTTPS_PROXY").map(|url| Self::parse(url.trim(), &exceptions))
    }

    fn parse(url: &str, exceptions: &str) -> Self {
        let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
        let (login, address) = rest.trim_end_matches('/').rsplit_once('@').unzip();
        let parsed = format!("http://{}", address.unwrap_or(rest)).parse::<Uri>().unwrap_or_default();
        let host = parsed.host().filter(|_| scheme.eq_ignore_ascii_case("http"));

        let login = login.map(|login| BASE64_STANDARD.encode(percent::decode(login, false)));
        let exceptions = exceptions.split([',', ' ']).map(str::trim).filter(|entry| !entry.is_empty());
        Self {
            address: host.map(|host| format!("{host}:{}", parsed.port_u16().unwrap_or(80))),
            login: login.map(|login| format!("proxy-authorization: Basic {login}\r\n")).unwrap_or_default(),
            exceptions: exceptions.map(str::to_lowercase).collect(),
        }
    }

    fn is_used_for(&self, url: &Uri) -> bool {
        let host = url.host().unwrap_or_default().to_lowercase();
        url.scheme_str() == Some("https") && !self.exceptions.iter().any(|entry| covers(entry, &host))
    }

    /// The caller's deadline bounds the waits.
    async fn open_tunnel(&self, target: &str) -> io::Result<TcpStream> {
        // The variable may have a password, so no error quotes it.
        let advice = "write it as in http://proxy:3128 or http://user:password@proxy:3128";
        let mut stream =
            TcpStream::connect(self.address.as_ref().ok_or_else(|| io::Error::other(advice))?).await?;
        let request = format!("CONNECT {target} HTTP/1.1\r\nhost: {target}\r\n{}\r\n", self.login);
        stream.write_all(request.as_bytes()).await?;

        // What follows the head belongs to the server, so no byte is read ahead.
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") && !head.ends_with(b"\n\n") {
            if head.len() >= ANSWER_BYTES_MAX {
                return Err(io::Error::other("its answer is too long"));
            }
            head.push(stream.read_u8().await?);
        }

        let head = String::from_utf8_lossy(&head);
        match head.split_whitespace().nth(1).and_then(|status| status.parse::<u16>().ok()) {
            Some(200..300) => Ok(stream),
            Some(status) => Err(io::Error::other(format!("it answers {status}"))),
            None => Err(io::Error::other("its answer is no HTTP")),
        }
    }
}

/// Makes a connection for awc, which then adds TLS.
pub(crate) async fn connect(
    proxy: Option<Proxy>,
    to: ConnectInfo<Uri>,
) -> Result<Connection<Uri, TcpStream>, ConnectError> {
    let Some(proxy) = proxy.filter(|proxy| proxy.is_used_for(to.request())) else {
        return Connector::default().service().call(to).await;
    };

    let tunnel = proxy.open_tunnel(&format!("{}:{}", to.hostname(), to.port())).await;
    let failed = |error| ConnectError::Io(io::Error::other(format!("the proxy in HTTPS_PROXY: {error}")));
    Ok(Connection::new(to.request().clone(), tunnel.map_err(failed)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;

    #[test]
    fn no_proxy_names_hosts_domains_and_networks() {
        let proxy = Proxy::parse("proxy:3128", "localhost, .Example.com,10.0.0.0/8,::1");
        for (host, is_used) in [
            ("localhost", false),
            ("login.example.com", false),
            ("badexample.com", true),
            ("10.1.2.3", false),
            ("11.1.2.3", true),
            ("[::1]", false),
        ] {
            assert_eq!(
                proxy.is_used_for(&format!("https://{host}/keys").parse().unwrap()),
                is_used,
                "{host}"
            );
        }
        assert!(Proxy::parse("socks5://proxy:1080", "").address.is_none());
    }

    #[actix_rt::test]
    async fn a_tunnel_is_opened_with_the_login_or_the_refusal_is_named() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy = Proxy::parse(&format!("http://ann:a%40b@{}/", listener.local_addr().unwrap()), "");
        let exchange = async |answer: &str| {
            let serve = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut request = [0; 256];
                let length = stream.read(&mut request).await.unwrap();
                stream.write_all(answer.as_bytes()).await.unwrap();
                String::from_utf8_lossy(&request[..length]).into_owned()
            };
            let to = ConnectInfo::new(Uri::from_static("https://login.invalid/keys"));
            tokio::join!(serve, connect(Some(proxy.clone()), to))
        };

        let (request, connection) = exchange("HTTP/1.1 200 OK\r\n\r\n!").await;
        assert!(
            request.starts_with("CONNECT login.invalid:443 ") && request.contains("Basic YW5uOmFAYg=="),
            "{request}"
        );
        assert_eq!(connection.unwrap().io_mut().read_u8().await.unwrap(), b'!');

        let Err(ConnectError::Io(refusal)) = exchange("HTTP/1.1 407 No\r\n\r\n").await.1 else { panic!() };
        assert!(refusal.to_string().ends_with("it answers 407"), "{refusal}");
    }
}
