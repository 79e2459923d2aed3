//! The cryptographic provider, for handshakes and for keys.

use std::sync::{Arc, OnceLock};

use rustls::crypto::{CryptoProvider, aws_lc_rs as provider_of};

/// The cryptography of every handshake: hybrid post-quantum key exchange first.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: OnceLock<Arc<CryptoProvider>> = OnceLock::new();
    let make = || {
        let kx_groups = vec![
            provider_of::kx_group::X25519MLKEM768,
            provider_of::kx_group::X25519,
            provider_of::kx_group::SECP256R1,
        ];
        Arc::new(CryptoProvider { kx_groups, ..provider_of::default_provider() })
    };
    PROVIDER.get_or_init(make).clone()
}
