//! The API's certificate, and the tokens of credentials (decision 0090).

use std::fmt::{self, Write as _};
use std::io;
use std::sync::Arc;

use aws_lc_rs::hmac;
use aws_lc_rs::signature::Ed25519KeyPair;
use rcgen::{CertificateParams, DnType, KeyPair, PKCS_ED25519, date_time_ymd};
use rustls::ServerConfig;
use rustls::pki_types::PrivatePkcs8KeyDer;
use tierce_lending::api::TLS_SERVER_NAME;
use tierce_ticket::report::TokenDigest;

/// The API's keys, and a self-signed certificate that never expires. All follow from one secret, so
/// all nodes of a site have the same ones.
pub struct ApiIdentity {
    token_key: hmac::Key,
    certificate: rcgen::Certificate,
    key: PrivatePkcs8KeyDer<'static>,
}

impl ApiIdentity {
    /// `derive_secret` returns a secret of the site for the given purpose.
    ///
    /// # Errors
    ///
    /// Fails only if the cryptographic library does.
    pub fn new(derive_secret: impl Fn(&str) -> [u8; 32]) -> io::Result<Self> {
        let token_key = hmac::Key::new(hmac::HMAC_SHA256, &derive_secret("api tokens"));
        let pair = Ed25519KeyPair::from_seed_unchecked(&derive_secret("api certificate"))
            .map_err(io::Error::other)?;
        let document = pair.to_pkcs8v1().map_err(io::Error::other)?;
        let key = PrivatePkcs8KeyDer::from(document.as_ref().to_vec());
        let sign = || {
            let mut params = CertificateParams::new([TLS_SERVER_NAME.to_owned()])?;
            params.distinguished_name.push(DnType::CommonName, TLS_SERVER_NAME);
            params.not_before = date_time_ymd(1970, 1, 1);
            params.not_after = date_time_ymd(9999, 12, 31);
            params.self_signed(&KeyPair::from_pkcs8_der_and_sign_algo(&key, &PKCS_ED25519)?)
        };
        Ok(Self { token_key, certificate: sign().map_err(io::Error::other)?, key })
    }

    pub fn certificate_pem(&self) -> String {
        self.certificate.pem()
    }

    /// The ledger has only this keyed digest, so other members cannot use or invent a token.
    pub fn token_digest(&self, ticket: &str, token: &str) -> TokenDigest {
        let mut bytes = [0; 32];
        let tag = hmac::sign(&self.token_key, format!("{ticket}\n{token}").as_bytes());
        bytes.copy_from_slice(tag.as_ref());
        TokenDigest(bytes)
    }

    pub(crate) fn server_config(&self) -> io::Result<Arc<ServerConfig>> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .and_then(|builder| {
                let chain = vec![self.certificate.der().clone()];
                builder.with_no_client_auth().with_single_cert(chain, self.key.clone_key().into())
            });
        config.map(Arc::new).map_err(io::Error::other)
    }
}

impl fmt::Debug for ApiIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ApiIdentity").finish_non_exhaustive()
    }
}

/// Returns 256 random bits in hexadecimal.
///
/// # Errors
///
/// Fails if the system has no entropy.
pub fn generate_token() -> io::Result<String> {
    let mut bytes = [0; 32];
    aws_lc_rs::rand::fill(&mut bytes).map_err(io::Error::other)?;
    Ok(bytes.iter().fold(String::new(), |mut token, byte| {
        let _ = write!(token, "{byte:02x}");
        token
    }))
}
