//! Checks the method, the target and the host name of a request, without I/O.

use std::net::IpAddr;

use hyper::Method;
use hyper::header::HOST;
use hyper::http::request::Parts;
use tierce_remedy::Tierce;

use super::Answer;

/// A request that may be answered. It has no body, and changes nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The path, as it was sent.
    pub path: String,
    /// What follows the question mark.
    pub query: String,
}

/// Returns the request, or its refusal. `here` is the address that it came to, and `names` are our
/// other names.
pub(super) fn admit(head: &Parts, here: IpAddr, names: &[String]) -> Result<Request, Answer> {
    let bad = |why: &str| Answer::plain(400, format!("{why}\n"));
    let mut hosts = head.headers.get_all(HOST).iter().map(|host| host.to_str().unwrap_or_default());
    // Every browser sends a host, but the health checks of load balancers often do not.
    let host = hosts.next();
    if hosts.next().is_some() {
        return Err(bad("the request names two hosts"));
    }
    if host.is_some_and(|host| !is_ours(host, here, names)) {
        return Err(Answer::plain(421, unknown_host_message()));
    }
    if ![Method::GET, Method::HEAD].contains(&head.method) {
        return Err(Answer::plain(405, "nothing can be changed here\n").with("Allow", "GET, HEAD"));
    }
    if head.uri.authority().is_some() || !head.uri.path().starts_with('/') {
        return Err(bad("the request is for a proxy"));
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

/// Whether this host is one of our addresses or names. Any other name may belong to an attacker who
/// has pointed it here, to read our answers through a browser (DNS rebinding).
fn is_ours(host: &str, here: IpAddr, names: &[String]) -> bool {
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split_once(']').map_or("", |(name, _)| name),
        None => host.rsplit_once(':').map_or(host, |(name, _)| name),
    };
    name.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback() || ip == here.to_canonical())
        || name.eq_ignore_ascii_case("localhost")
        || names.iter().any(|own| own.eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_somebody_else_may_own_is_refused() {
        let (here, names) = ("192.0.2.1".parse().unwrap(), ["wall.example".to_owned()]);
        let under = |host: &str| {
            let request = hyper::Request::builder().header(HOST, host).body(()).unwrap();
            admit(&request.into_parts().0, here, &names).err().map(|answer| answer.code)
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
            assert_eq!(under(host), None, "{host}");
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
            assert_eq!(under(host), Some(421), "{host}");
        }
    }
}
