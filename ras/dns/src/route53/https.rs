//! Sends signed requests to the Route 53 API. The HTTP client blocks, so each request runs on
//! Tokio's pool of blocking threads.

use std::io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
use std::path::Path;
use std::sync::Arc;

use jiff::Timestamp;
use tokio::time::{Instant, sleep_until, timeout_at};
use ureq::Agent;
use ureq::tls::{PemItem, RootCerts, TlsConfig, parse_pem};

use super::sign::{self, ApiRequest};
use super::xml::{self, ApiResponse};
use crate::error::{DnsEndpoint, DnsError};
use crate::hosted_zone::{AccessKey, Credentials, HostedZone};
use crate::limits::{
    AWS_KEY_CACHE_TTL, EC2_METADATA_TIMEOUT, INITIAL_THROTTLE_DELAY, MAX_ROUTE53_RESPONSE_BYTES,
    MAX_THROTTLE_DELAY, ROUTE53_REQUEST_TIMEOUT,
};
use crate::transport::ExchangeError;

/// The locations on Debian, Red Hat and SUSE.
const CA_BUNDLE_PATHS: [&str; 3] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
];

#[derive(Debug)]
pub(super) struct ApiClient {
    pub(super) zone: Arc<HostedZone>,
    cached_client: Option<SigningClient>,
}

/// A connection pool with its credentials. It is replaced periodically, because the key of an
/// instance role expires.
#[derive(Debug)]
struct SigningClient {
    http_agent: Agent,
    access_key: AccessKey,
    created_at: Instant,
}

impl ApiClient {
    pub(super) fn new(zone: HostedZone) -> Self {
        Self { zone: Arc::new(zone), cached_client: None }
    }

    /// Retries with exponential backoff while Route 53 throttles or is busy with an earlier
    /// request.
    pub(super) async fn send_with_retry(
        &mut self,
        request: ApiRequest,
        deadline: Instant,
    ) -> Result<ApiResponse, ExchangeError> {
        let mut backoff = INITIAL_THROTTLE_DELAY;
        loop {
            let (code, message) = match self.send_once(request.clone(), deadline).await? {
                ApiResponse::Refused { code, message } => (code, message),
                reply => return Ok(reply),
            };
            // All names of a site are updated at once. Without jitter, their retries would collide
            // again.
            let jitter = f64::from(getrandom::u32().unwrap_or(0)) / f64::from(u32::MAX);
            let retry_at = Instant::now() + backoff.mul_f64(0.5 + jitter);
            let is_throttled = code.starts_with("Throttling") || code == "PriorRequestNotComplete";
            if !is_throttled || retry_at >= deadline {
                return Err(ExchangeError::Failed(DnsError::Route53 { code, message }));
            }
            sleep_until(retry_at).await;
            backoff = (backoff * 2).min(MAX_THROTTLE_DELAY);
        }
    }

    async fn send_once(
        &mut self,
        request: ApiRequest,
        deadline: Instant,
    ) -> Result<ApiResponse, ExchangeError> {
        let cached = self
            .cached_client
            .take()
            .filter(|client| client.created_at.elapsed() < AWS_KEY_CACHE_TTL);
        let zone = self.zone.clone();
        // The thread may outlive this call. A batch that arrives late is harmless, because every
        // batch is conditional.
        let thread = tierce_sys::task::spawn_blocking(move || {
            let client = cached.map_or_else(|| SigningClient::new(&zone), Ok)?;
            Ok((client.send(&zone, &request), client))
        });
        let Ok(Ok(result)) = timeout_at(deadline, thread).await else {
            return Err(ExchangeError::ResponseLost);
        };
        let (reply, client) = result.map_err(ExchangeError::Failed)?;
        self.cached_client = Some(client);
        reply
    }
}

impl SigningClient {
    fn new(zone: &HostedZone) -> Result<Self, DnsError> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let tls = TlsConfig::builder().unversioned_rustls_crypto_provider(provider);
        let base_config = || Agent::config_builder().max_redirects(0).proxy(None);
        let api_config = base_config()
            .tls_config(tls.root_certs(load_root_certs(zone.ca_file.as_deref())?).build())
            .https_only(true);
        let api_config =
            api_config.http_status_as_error(false).timeout_global(Some(ROUTE53_REQUEST_TIMEOUT));
        let key = match &zone.credentials {
            Credentials::Key(key) => key.clone(),
            Credentials::InstanceRole(url) => {
                let agent =
                    base_config().timeout_global(Some(EC2_METADATA_TIMEOUT)).build().new_agent();
                fetch_instance_role_key(&agent, url).map_err(|reason| {
                    DnsError::NoInstanceCredentials { reason: reason.to_string() }
                })?
            }
        };
        Ok(Self {
            http_agent: api_config.build().new_agent(),
            access_key: key,
            created_at: Instant::now(),
        })
    }

    fn send(&self, zone: &HostedZone, request: &ApiRequest) -> Result<ApiResponse, ExchangeError> {
        match self.sign_and_send(zone, request) {
            Ok((500..600, _)) => Ok(ApiResponse::ServerError),
            Ok((status, body)) => {
                xml::parse_response(status, &body).ok_or(ExchangeError::ResponseLost)
            }
            // A change may have arrived before the connection failed.
            Err(_) if request.method == "POST" => Err(ExchangeError::ResponseLost),
            // An idle connection may have died. The caller then reads again on a new one.
            Err(ureq::Error::Timeout(_)) => Err(ExchangeError::ResponseLost),
            Err(ureq::Error::Io(e))
                if [BrokenPipe, ConnectionReset, UnexpectedEof].contains(&e.kind()) =>
            {
                Err(ExchangeError::ResponseLost)
            }
            Err(error) => {
                let reason = format!("{}: {error}", zone.endpoint_host());
                Err(ExchangeError::Failed(DnsError::Unreachable {
                    server: DnsEndpoint::Route53,
                    reason,
                }))
            }
        }
    }

    fn sign_and_send(
        &self,
        zone: &HostedZone,
        request: &ApiRequest,
    ) -> Result<(u16, String), ureq::Error> {
        let url = format!("{}{}?{}", zone.endpoint, request.path, request.query);
        let mut builder =
            ureq::http::Request::builder().method(request.method).uri(url.trim_end_matches('?'));
        for (name, value) in sign::auth_headers(request, zone, &self.access_key, Timestamp::now()) {
            builder = builder.header(name, value);
        }
        let mut response = match request.body.as_str() {
            "" => self.http_agent.run(builder.body(())?)?,
            body => self
                .http_agent
                .run(builder.header("content-type", "application/xml").body(body)?)?,
        };
        let body =
            response.body_mut().with_config().limit(MAX_ROUTE53_RESPONSE_BYTES).read_to_string()?;
        Ok((response.status().as_u16(), body))
    }
}

/// Reads the certificate authorities for HTTPS from `ca_file`, or else from the system's bundle.
///
/// # Errors
///
/// Fails if the file is missing or unreadable.
pub fn load_root_certs(ca_file: Option<&Path>) -> Result<RootCerts, DnsError> {
    let system_bundle = || CA_BUNDLE_PATHS.into_iter().map(Path::new).find(|path| path.exists());
    let invalid = |reason| DnsError::InvalidInput { reason };
    let path = ca_file.or_else(system_bundle);
    let path = path.ok_or_else(|| invalid("the package ca-certificates is missing".into()))?;
    let text = std::fs::read(path).map_err(|e| invalid(format!("{}: {e}", path.display())))?;
    let certificates = parse_pem(&text).filter_map(|item| match item {
        Ok(PemItem::Certificate(certificate)) => Some(certificate),
        _ => None,
    });
    Ok(RootCerts::new_with_certs(&certificates.collect::<Vec<_>>()))
}

/// Queries the EC2 instance metadata service (IMDSv2) at `url`.
fn fetch_instance_role_key(
    agent: &Agent,
    url: &str,
) -> Result<AccessKey, Box<dyn std::error::Error>> {
    let request = agent.put(format!("{url}/latest/api/token"));
    let request = request.header("x-aws-ec2-metadata-token-ttl-seconds", "60");
    let token = request.send("")?.body_mut().read_to_string()?;
    let get = |name: &str| {
        let request = agent.get(format!("{url}/latest/meta-data/iam/security-credentials/{name}"));
        request.header("x-aws-ec2-metadata-token", &token).call()?.body_mut().read_to_string()
    };
    let key: serde_json::Value = serde_json::from_str(&get(get("")?.trim())?)?;
    let [id, secret, token] = ["AccessKeyId", "SecretAccessKey", "Token"].map(|k| key[k].as_str());
    Ok(AccessKey::new(id, secret, token).ok_or("the metadata response contains no access key")?)
}
