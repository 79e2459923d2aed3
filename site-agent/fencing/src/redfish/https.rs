//! The Redfish transport over HTTPS, with basic authentication.

use std::sync::Arc;
use std::time::{Duration, Instant};

use data_encoding::BASE64;
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{default_provider, kx_group};
use serde_json::Value;
use ureq::Agent;
use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig, parse_pem};

use super::{RedfishResponse, RedfishService};
use crate::failure::{Failure, FailureKind};
use crate::limits::MAX_REDFISH_RESPONSE_BYTES;

#[derive(Clone, Debug)]
pub enum CertificateTrust {
    /// The path of a PEM file with CA certificates, or with the service's self-signed certificate.
    CaFile(String),
    /// Accepts any certificate. A man in the middle can read the password and impersonate the BMC.
    Insecure,
}

#[derive(Debug)]
pub struct HttpsService {
    http_client: Agent,
    base_url: String,
    authorization_header: String,
}

impl HttpsService {
    /// Creates the client without connecting.
    ///
    /// # Errors
    ///
    /// Fails if the CA file cannot be read or contains no certificate.
    pub fn new(
        (host, port): (&str, u16),
        (user, password): (&str, &str),
        trust: &CertificateTrust,
        response_timeout: Duration,
    ) -> Result<Self, Failure> {
        let mut tls =
            TlsConfig::builder().unversioned_rustls_crypto_provider(Arc::new(crypto_provider()));
        tls = match trust {
            CertificateTrust::Insecure => tls.disable_verification(true),
            CertificateTrust::CaFile(path) => {
                let text = std::fs::read(path).map_err(|e| ca_file_failure(path, &e))?;
                let certificates: Vec<Certificate<'static>> = parse_pem(&text)
                    .filter_map(|item| match item {
                        Ok(PemItem::Certificate(certificate)) => Some(certificate),
                        _ => None,
                    })
                    .collect();
                if certificates.is_empty() {
                    return Err(ca_file_failure(path, &"the file contains no certificate"));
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
            .timeout_global(Some(response_timeout))
            .build();
        let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
        let authorization = BASE64.encode(format!("{user}:{password}").as_bytes());
        Ok(Self {
            http_client: config.new_agent(),
            base_url: format!("https://{host}:{port}"),
            authorization_header: format!("Basic {authorization}"),
        })
    }
}

/// Omits post-quantum key exchange. Its key share spreads the ClientHello over two TCP segments,
/// which old firmware can mishandle.
fn crypto_provider() -> CryptoProvider {
    let kx_groups = vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1];
    CryptoProvider { kx_groups, ..default_provider() }
}

fn ca_file_failure(path: &str, reason: &dyn std::fmt::Display) -> Failure {
    Failure::new(FailureKind::Untrusted, format!("{path}: {reason}"))
}

impl RedfishService for HttpsService {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn sleep(&mut self, duration: Duration) {
        std::thread::sleep(duration);
    }

    fn request(&mut self, path: &str, body: Option<&Value>) -> Result<RedfishResponse, Failure> {
        let url = format!("{}{path}", self.base_url);
        let response = match body {
            None => self
                .http_client
                .get(&url)
                .header("Authorization", &self.authorization_header)
                .header("Accept", "application/json")
                .call(),
            Some(body) => self
                .http_client
                .post(&url)
                .header("Authorization", &self.authorization_header)
                .header("Content-Type", "application/json")
                .send(body.to_string()),
        };
        let mut response = response.map_err(|e| classify_error(&e))?;
        let status = response.status().as_u16();
        let text =
            response.body_mut().with_config().limit(MAX_REDFISH_RESPONSE_BYTES).read_to_vec();
        let text = text.map_err(|e| classify_error(&e))?;
        Ok(RedfishResponse { status, body: serde_json::from_slice(&text).unwrap_or(Value::Null) })
    }
}

fn classify_error(error: &ureq::Error) -> Failure {
    let kind = match error {
        ureq::Error::Timeout(_) => FailureKind::TimedOut,
        ureq::Error::Rustls(rustls::Error::InvalidCertificate(_)) => FailureKind::Untrusted,
        // rustls errors sometimes arrive wrapped in an I/O error.
        ureq::Error::Io(e) if e.to_string().contains("certificate") => FailureKind::Untrusted,
        ureq::Error::Io(_) | ureq::Error::HostNotFound | ureq::Error::ConnectionFailed => {
            FailureKind::Unreachable
        }
        _ => FailureKind::Broken,
    };
    Failure::new(kind, error.to_string())
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn client_hello_is_small() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = ("127.0.0.1", listener.local_addr().unwrap().port());
        let bmc = std::thread::spawn(move || {
            let mut record_header = [0; 5];
            listener.accept().unwrap().0.read_exact(&mut record_header).unwrap();
            u16::from_be_bytes([record_header[3], record_header[4]])
        });
        let (trust, timeout) = (CertificateTrust::Insecure, Duration::from_secs(30));
        let mut service = HttpsService::new(address, ("user", "secret"), &trust, timeout).unwrap();
        assert!(service.request("/redfish/v1", None).is_err());
        let hello_bytes = bmc.join().unwrap();
        assert!(hello_bytes < 600, "{hello_bytes}");
    }
}
