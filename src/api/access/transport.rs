//! Which requests may come over plain HTTP or without a client's certificate, and the address of a client behind a
//! proxy.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use serde::Deserialize;
use warp::http::HeaderMap;
use warp::http::header::AUTHORIZATION;

use super::{Connection, Need, Options};
use crate::problem::{Code, Problem};

/// The requests that are served over plain HTTP, beside those from this machine and those that need no right.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PlainHttp {
    #[default]
    All,
    /// Those without a token.
    NoTokens,
    /// None.
    Local,
}

/// Reads a range of addresses, or a single one.
pub fn parse_network(text: &str) -> Option<IpNet> {
    text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(|address| address.to_canonical().into()))
}

impl Options {
    fn is_proxy(&self, address: IpAddr) -> bool {
        self.trusted_proxies.iter().any(|proxies| proxies.contains(&address))
    }
}

/// Refuses a request that may not come over plain HTTP, or lacks a certificate. Returns the address of the client.
pub fn check(
    options: &Options,
    connection: &Connection,
    headers: &HeaderMap,
    need: Need,
) -> Result<Option<IpAddr>, Problem> {
    let client = client_address(options, connection, headers);
    if connection.address.is_none_or(|address| options.is_proxy(address)) {
        return Ok(client);
    }
    let is_safe = connection.is_tls || connection.is_local || need == Need::Open;
    match options.plain_http {
        PlainHttp::NoTokens
            if !is_safe && headers.get(AUTHORIZATION).is_some_and(|it| connection.token_in(it).is_ok()) =>
        {
            Err(Problem::new(Code::PlainHttp, "the token came over plain HTTP, so others could read it on its way"))
        }
        PlainHttp::Local if !is_safe => {
            Err(Problem::new(Code::PlainHttp, "this node serves plain HTTP only to programs on its own machine"))
        }
        _ if options.client_certificates && !is_certified(connection, need) => {
            Err(Problem::new(Code::CertificateRequired, "this node serves only clients that show a certificate"))
        }
        _ => Ok(client),
    }
}

/// Refuses a request whose answer would have a token that others can read on its way.
pub fn check_for_secret(options: &Options, connection: &Connection) -> Result<(), Problem> {
    let is_safe = connection.is_tls || connection.is_local || connection.address.is_none_or(|it| options.is_proxy(it));
    if is_safe || options.plain_http == PlainHttp::All {
        return Ok(());
    }
    Err(Problem::new(Code::PlainHttp, "the secret came over plain HTTP, so others could read it on its way"))
}

/// The address of the client, also behind a trusted proxy. `None` for the node's socket.
pub fn client_address(options: &Options, connection: &Connection, headers: &HeaderMap) -> Option<IpAddr> {
    let address = connection.address?;
    let is_proxy = options.is_proxy(address);
    let client = if is_proxy { forwarded_for(options, headers) } else { None };
    Some(client.unwrap_or(address))
}

/// Whether the client has shown its certificate, or needs none.
fn is_certified(connection: &Connection, need: Need) -> bool {
    let is_plain_and_local = connection.is_local && !connection.is_tls;
    connection.has_certificate || is_plain_and_local || need == Need::Open
}

/// The last address in `X-Forwarded-For` that is not a trusted proxy. Those before it are only claimed by the client.
fn forwarded_for(options: &Options, headers: &HeaderMap) -> Option<IpAddr> {
    let lines = headers.get_all("x-forwarded-for").iter().rev().filter_map(|line| line.to_str().ok());
    let mut addresses = lines.flat_map(|line| line.rsplit(',')).map_while(|text| parse(text.trim()));
    addresses.find(|address| !options.is_proxy(*address))
}

/// Reads an address. Some proxies add the port.
fn parse(text: &str) -> Option<IpAddr> {
    let address = text.parse().ok().or_else(|| text.parse::<SocketAddr>().ok().map(|address| address.ip()));
    address.map(|address| address.to_canonical())
}

#[cfg(test)]
mod tests {
    use ciro_domain::access::{Right, TokenId, TokenSecret};

    use super::*;

    const READ: Need = Need::Right(Right::Read);

    fn address(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn options(plain_http: PlainHttp) -> Options {
        let trusted_proxies = ["10.0.0.1", "10.0.0.2/31"].map(|text| parse_network(text).unwrap()).to_vec();
        Options { plain_http, trusted_proxies, ..Options::default() }
    }

    fn with(name: &'static str, value: &str) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(name, value.parse().unwrap());
        headers
    }

    #[test]
    fn only_the_certificate_of_a_connection_counts() {
        let options = Options { client_certificates: true, ..options(PlainHttp::All) };
        let connection = |from: &str, is_tls, has_certificate| {
            let mut connection = Connection::from_address(address(from), from == "127.0.0.1");
            (connection.is_tls, connection.has_certificate) = (is_tls, has_certificate);
            connection
        };
        for (connection, is_served) in [
            (connection("192.0.2.1", true, true), true),
            (connection("192.0.2.1", true, false), false),
            (connection("192.0.2.1", false, false), false),
            (connection("127.0.0.1", true, false), false),
            (connection("127.0.0.1", false, false), true),
            (connection("10.0.0.1", false, false), true),
            (Connection::from_local_user(0), true),
        ] {
            let refusal =
                |need| check(&options, &connection, &HeaderMap::new(), need).err().map(|problem| problem.code);
            let expected = (!is_served).then_some(Code::CertificateRequired);
            assert_eq!((refusal(Need::Open), refusal(READ)), (None, expected), "{connection:?}");
        }
    }

    #[test]
    fn plain_http_serves_what_the_operator_allows() {
        let token = TokenSecret { id: TokenId([1; 8]), secret: [2; 32] };
        let (token, none) = (with("authorization", &format!("Bearer {token}")), HeaderMap::new());
        let connection = |is_tls, is_local| {
            let mut connection = Connection::from_address(address("192.0.2.1"), is_local);
            connection.is_tls = is_tls;
            connection
        };
        let (remote, here, tls) = (connection(false, false), connection(false, true), connection(true, false));
        for (plain_http, without, with_token) in
            [(PlainHttp::All, true, true), (PlainHttp::NoTokens, true, false), (PlainHttp::Local, false, false)]
        {
            let options = options(plain_http);
            let served = |connection, headers, need| check(&options, connection, headers, need).is_ok();
            assert_eq!((served(&remote, &none, READ), served(&remote, &token, READ)), (without, with_token));
            assert!(served(&remote, &token, Need::Open), "probes are always served");
            assert!(served(&here, &token, READ) && served(&tls, &token, READ));
            let proxy = Connection::from_address(address("10.0.0.1"), false);
            assert!(served(&proxy, &token, READ), "a trusted proxy counts as TLS");
        }
        let foreign = with("authorization", "Basic Zm9vOmJhcg==");
        assert!(check(&options(PlainHttp::NoTokens), &remote, &foreign, READ).is_ok());
    }

    #[test]
    fn only_a_trusted_proxy_names_the_address_of_its_client() {
        let seen = |from: &str, header: &str| {
            let connection = Connection::from_address(address(from), false);
            check(&options(PlainHttp::All), &connection, &with("x-forwarded-for", header), READ).unwrap()
        };
        for (from, header, expected) in [
            ("192.0.2.1", "198.51.100.7", "192.0.2.1"),
            ("10.0.0.1", "198.51.100.7", "198.51.100.7"),
            ("10.0.0.1", "1.1.1.1, 198.51.100.7:4711, 10.0.0.2", "198.51.100.7"),
            ("10.0.0.1", "[2001:db8::1]:80", "2001:db8::1"),
            ("10.0.0.1", "198.51.100.7, unknown", "10.0.0.1"),
        ] {
            assert_eq!(seen(from, header), Some(address(expected)), "{header} from {from}");
        }
    }
}
