//! A certificate authority that the agents trust. It issues the devices' server certificates.

use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::ServerConfig;
use rustls::pki_types::PrivatePkcs8KeyDer;

use crate::fault::DeviceFaultKind;

pub(crate) struct CertificateAuthority(CertifiedIssuer<'static, KeyPair>);

impl CertificateAuthority {
    pub(crate) fn new() -> anyhow::Result<Self> {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "simulated devices");
        Ok(Self(CertifiedIssuer::self_signed(params, KeyPair::generate()?)?))
    }

    pub(crate) fn certificate_pem(&self) -> String {
        self.0.pem()
    }

    /// The certificate is valid for 127.0.0.1 and `hosts`, unless `fault` is a certificate fault.
    pub(crate) fn build_server_config(
        &self,
        hosts: &[String],
        fault: DeviceFaultKind,
    ) -> anyhow::Result<Arc<ServerConfig>> {
        let mut params = CertificateParams::new(match fault {
            DeviceFaultKind::OtherCertificate => vec!["other.example".to_owned()],
            _ => [hosts, &["127.0.0.1".to_owned()]].concat(),
        })?;
        if fault == DeviceFaultKind::ExpiredCertificate {
            params.not_after = rcgen::date_time_ymd(2001, 1, 1);
        }
        let key = KeyPair::generate()?;
        let chain = vec![params.signed_by(&key, &self.0)?.der().clone()];
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(chain, PrivatePkcs8KeyDer::from(key.serialize_der()).into())?;
        Ok(Arc::new(config))
    }
}
