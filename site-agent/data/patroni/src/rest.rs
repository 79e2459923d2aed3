//! A client of Patroni's REST interface. Patroni closes the connection after each answer.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, fs};

use serde::de::DeserializeOwned;
use serde_json::Value;
use tierce_driver_api::tools::blocking;
use tierce_driver_api::{Context as _, Error, Result, ensure};
use tokio::time::{Instant, sleep};
use ureq::Agent;
use ureq::http::{Method, Request, StatusCode};
use ureq::tls::{Certificate, ClientCert, PemItem, PrivateKey, RootCerts, TlsConfig, parse_pem};

use crate::config::{ApiAccess, Credentials};

const MAX_RESPONSE_BYTES: u64 = 1 << 20;
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Outlasts an election in etcd, and a conflict with another change.
const RETRY_PERIOD: Duration = Duration::from_secs(4);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Patroni restores its dynamic configuration after a wipe of etcd, unless it is paused.
#[derive(Debug)]
struct MissingConfiguration;

impl fmt::Display for MissingConfiguration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "Patroni has no configuration in etcd; if that lasts, stop Patroni, set pause to false \
             in patroni.dynamic.json, and start it",
        )
    }
}

pub(crate) struct RestClient {
    agent: Agent,
    url: String,
    credentials: Option<Credentials>,
}

impl RestClient {
    /// `timeout` applies to each request.
    pub(crate) fn new(url: &str, access: ApiAccess, timeout: Duration) -> Result<Self> {
        let mut config = Agent::config_builder().proxy(None).max_redirects(0);
        config = config.max_idle_connections(0).http_status_as_error(false);
        if url.starts_with("https:") {
            config = config.tls_config(load_tls_config(&access)?);
        }
        let agent = config.timeout_global(Some(timeout)).build().new_agent();
        let url = url.trim_end_matches('/').to_owned();
        Ok(Self { agent, url, credentials: access.authentication })
    }

    /// A request can still arrive after its call was cancelled.
    pub(crate) async fn send(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<String> {
        let (status, text) = self.exchange(method, path, body).await?;
        ensure!((status, path) != (StatusCode::BAD_GATEWAY, "/config"), MissingConfiguration);
        ensure!(status.is_success(), "HTTP {status}");
        Ok(String::from_utf8(text)?)
    }

    /// Returns the answer, whatever its status is.
    pub(crate) async fn exchange(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<(StatusCode, Vec<u8>)> {
        let mut request = Request::builder().method(method).uri(format!("{}{path}", self.url));
        if let Some(Credentials { username, password }) = &self.credentials {
            let token = data_encoding::BASE64.encode(format!("{username}:{password}").as_bytes());
            request = request.header("authorization", format!("Basic {token}"));
        }
        let (agent, body) = (self.agent.clone(), body.map(Value::to_string));
        blocking(move || {
            let mut response = match body {
                Some(body) => agent.run(request.body(body)?)?,
                None => agent.run(request.body(())?)?,
            };
            let mut text = Vec::new();
            let mut reader = response.body_mut().with_config().limit(MAX_RESPONSE_BYTES).reader();
            // Patroni may close without a TLS alert. A truncated answer is invalid JSON.
            let _ = std::io::Read::read_to_end(&mut reader, &mut text);
            drop(reader);
            Ok((response.status(), text))
        })
        .await
    }

    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        Ok(serde_json::from_str(&self.send(Method::GET, path, None).await?)?)
    }

    pub(crate) async fn get_with_retries<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        self.retry(async || self.get(path).await).await
    }

    /// Changes the dynamic configuration, which also wakes Patroni up.
    pub(crate) async fn patch_config(&self, patch: &Value) -> Result<()> {
        self.retry(async || self.send(Method::PATCH, "/config", Some(patch)).await).await.map(drop)
    }

    pub(crate) fn explain_failure(&self, error: Error) -> Error {
        if error.is::<MissingConfiguration>() {
            return error;
        }
        error.context(format!("Patroni at {} or its etcd does not answer", self.url))
    }

    async fn retry<T>(&self, request: impl AsyncFn() -> Result<T>) -> Result<T> {
        let deadline = Instant::now() + RETRY_PERIOD;
        loop {
            match request().await {
                Err(_) if Instant::now() < deadline => sleep(RETRY_INTERVAL).await,
                result => return result.map_err(|error| self.explain_failure(error)),
            }
        }
    }
}

fn load_tls_config(access: &ApiAccess) -> Result<TlsConfig> {
    let authority = access.cafile.as_ref().context("an https url needs Patroni's ctl.cacert")?;
    let mut tls = TlsConfig::builder()
        .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .root_certs(RootCerts::new_with_certs(&read_certificates(authority)?))
        .disable_verification(access.is_insecure());
    if let Some(file) = &access.certfile {
        let key = PrivateKey::from_pem(&read_file(access.keyfile.as_ref().unwrap_or(file))?);
        let key = key.context("Patroni's ctl.keyfile must have a key without a password")?;
        let chain = read_certificates(file)?;
        // The HTTP client would panic at a key that does not fit.
        let der = chain.iter().map(|certificate| certificate.der().to_vec().into()).collect();
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        let key_der = key.der().to_vec().try_into().ok().context("ctl.keyfile is invalid")?;
        rustls::sign::CertifiedKey::from_der(der, key_der, &provider)
            .context("Patroni's ctl.certfile and ctl.keyfile are not a valid pair")?;
        tls = tls.client_cert(Some(ClientCert::new_with_certs(&chain, key)));
    }
    Ok(tls.build())
}

fn read_file(path: &Path) -> Result<Vec<u8>> {
    fs::read(path).with_context(|| path.display().to_string())
}

fn read_certificates(path: &Path) -> Result<Vec<Certificate<'static>>> {
    let text = read_file(path)?;
    let certificates = parse_pem(&text).map_while(Result::ok).filter_map(|item| match item {
        PemItem::Certificate(certificate) => Some(certificate),
        _ => None,
    });
    Ok(certificates.collect())
}
