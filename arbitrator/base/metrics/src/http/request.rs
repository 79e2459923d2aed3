//! Checks the method, the target and the host name of a request, without I/O.

use std::net::IpAddr;

use hyper::Method;
use hyper::header::HOST;
use hyper::http::request::Parts;
use tierce_remedy::Tierce;

use super::HttpResponse;

/// A validated GET or HEAD request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The path as the client sent it. Percent escapes are not decoded.
    pub path: String,
    /// Without the leading `?`. Empty if the target has no query.
    pub query: String,
}

/// The error is the response to send. `local_ip` is the address on which the request arrived.
pub(super) fn validate_request(
    head: &Parts,
    local_ip: IpAddr,
    allowed_hosts: &[String],
) -> Result<Request, HttpResponse> {
    let bad_request = |reason: &str| HttpResponse::plain_text(400, format!("{reason}\n"));
    let mut hosts = head.headers.get_all(HOST).iter().map(|host| host.to_str().unwrap_or_default());
    // A missing Host header is allowed, because health checks of load balancers often omit it. The
    // check protects only browsers, which always send one.
    let host = hosts.next();
    if hosts.next().is_some() {
        return Err(bad_request("the request names two hosts"));
    }
    if host.is_some_and(|host| !is_allowed_host(host, local_ip, allowed_hosts)) {
        return Err(HttpResponse::plain_text(421, unknown_host_message()));
    }
    if ![Method::GET, Method::HEAD].contains(&head.method) {
        return Err(HttpResponse::plain_text(405, "this server is read-only\n")
            .with_header("Allow", "GET, HEAD"));
    }
    if head.uri.authority().is_some() || !head.uri.path().starts_with('/') {
        return Err(bad_request("the request is for a proxy"));
    }
    let query = head.uri.query().unwrap_or_default().to_owned();
    Ok(Request { path: head.uri.path().to_owned(), query })
}

fn unknown_host_message() -> String {
    format!(
        "error: this address is not served under that name\n\
         effect: nothing is shown\n\
         inspect: the address in the browser, or the Host that a proxy sends\n\
         safer: use the IP address or localhost; for the web page, also: {}\n",
        Tierce::WebHost(&"NAME")
    )
}

/// Accepts only loopback, the local address and the configured names. This prevents DNS rebinding,
/// in which an attacker points their own name at this address and reads the responses through a
/// victim's browser.
fn is_allowed_host(host: &str, local_ip: IpAddr, allowed_hosts: &[String]) -> bool {
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split_once(']').map_or("", |(name, _)| name),
        None => host.rsplit_once(':').map_or(host, |(name, _)| name),
    };
    name.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback() || ip == local_ip.to_canonical())
        || name.eq_ignore_ascii_case("localhost")
        || allowed_hosts.iter().any(|allowed| allowed.eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn foreign_host_header_is_refused() {
        let (local_ip, allowed_hosts) = ("192.0.2.1".parse().unwrap(), ["wall.example".to_owned()]);
        let error_status = |host: &str| {
            let request = hyper::Request::builder().header(HOST, host).body(()).unwrap();
            validate_request(&request.into_parts().0, local_ip, &allowed_hosts)
                .err()
                .map(|response| response.status)
        };
        for host in [
            "127.0.0.1:9934",
            "127.9.9.9",
            "192.0.2.1:9934",
            "localhost",
            "LOCALHOST:80",
            "[::1]:9934",
            "Wall.example:1",
        ] {
            assert_eq!(error_status(host), None, "{host}");
        }
        for host in [
            "",
            "evil.example",
            "evil.example:9934",
            "127.0.0.1.evil.example",
            "192.0.2.2",
            "[evil]:1",
            "[::1",
            "localhost.evil.example",
        ] {
            assert_eq!(error_status(host), Some(421), "{host}");
        }
    }
}
