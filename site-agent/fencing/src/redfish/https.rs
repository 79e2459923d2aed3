//! The real service, over TLS.

use std::sync::Arc;
use std::time::{Duration, Instant};

use data_encoding::BASE64;
use serde_json::Value;
use ureq::Agent;
use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig, parse_pem};

use super::{Reply, Service};
use crate::failure::{Failure, FailureKind};
use crate::limits::MAX_WEB_ANSWER;

/// Whose certificates are accepted.
#[derive(Clone, Debug)]
pub enum Trust {
    /// Those signed by an authority of this file; or, for a certificate that signs itself,
    /// this one.
    File(String),
    /// Any certificate. An attacker in between can read the password and impersonate the BMC.
    Anybody,
}

/// A service.
#[derive(Debug)]
pub struct Https {
    agent: Agent,
    base: String,
    authorization: String,
}

impl Https {
    /// Nothing is sent yet.
    pub fn new(
        (host, port): (&str, u16),
        (user, password): (&str, &str),
        trust: &Trust,
        answer_time: Duration,
    ) -> Result<Self, Failure> {
        let mut tls = TlsConfig::builder().unversioned_rustls_crypto_provider(Arc::new(
            rustls::crypto::aws_lc_rs::default_provider(),
        ));
        tls = match trust {
            Trust::Anybody => tls.disable_verification(true),
            Trust::File(path) => {
                let text = std::fs::read(path).map_err(|e| untrusted(path, &e))?;
                let certificates: Vec<Certificate<'static>> = parse_pem(&text)
                    .filter_map(|item| match item {
                        Ok(PemItem::Certificate(one)) => Some(one),
                        _ => None,
                    })
                    .collect();
                if certificates.is_empty() {
                    return Err(untrusted(path, &"no certificate is in it"));
                }
                tls.root_certs(RootCerts::new_with_certs(&certificates))
            }
        };
        // Do not follow redirects: they could switch somebody else's machine.
        let config = Agent::config_builder()
            .tls_config(tls.build())
            .https_only(true)
            .http_status_as_error(false)
            .max_redirects(0)
            .proxy(None)
            .timeout_global(Some(answer_time))
            .build();
        let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
        let authorization = BASE64.encode(format!("{user}:{password}").as_bytes());
        Ok(Self {
            agent: config.new_agent(),
            base: format!("https://{host}:{port}"),
            authorization: format!("Basic {authorization}"),
        })
    }
}

fn untrusted(path: &str, why: &dyn std::fmt::Display) -> Failure {
    Failure::new(FailureKind::Untrusted, format!("{path}: {why}"))
}

impl Service for Https {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn rest(&mut self, time: Duration) {
        std::thread::sleep(time);
    }

    fn ask(&mut self, path: &str, body: Option<&Value>) -> Result<Reply, Failure> {
        let address = format!("{}{path}", self.base);
        let answer = match body {
            None => self
                .agent
                .get(&address)
                .header("Authorization", &self.authorization)
                .header("Accept", "application/json")
                .call(),
            Some(body) => self
                .agent
                .post(&address)
                .header("Authorization", &self.authorization)
                .header("Content-Type", "application/json")
                .send(body.to_string()),
        };
        let mut answer = answer.map_err(|e| failure(&e))?;
        let status = answer.status().as_u16();
        let text = answer.body_mut().with_config().limit(MAX_WEB_ANSWER).read_to_vec();
        let text = text.map_err(|e| failure(&e))?;
        Ok(Reply { status, body: serde_json::from_slice(&text).unwrap_or(Value::Null) })
    }
}

fn failure(error: &ureq::Error) -> Failure {
    let kind = match error {
        ureq::Error::Timeout(_) => FailureKind::TimedOut,
        ureq::Error::Rustls(rustls::Error::InvalidCertificate(_)) => FailureKind::Untrusted,
        // What rustls says comes through the stream at times.
        ureq::Error::Io(e) if e.to_string().contains("certificate") => FailureKind::Untrusted,
        ureq::Error::Io(_) | ureq::Error::HostNotFound | ureq::Error::ConnectionFailed => {
            FailureKind::Unreachable
        }
        _ => FailureKind::Broken,
    };
    Failure::new(kind, error.to_string())
}
