//! The cryptographic provider, for handshakes and for keys.

use std::sync::{Arc, OnceLock};

use rustls::crypto::{CryptoProvider, aws_lc_rs as aws_lc};

/// Prefers the hybrid post-quantum key exchange X25519MLKEM768.
pub(crate) fn crypto_provider() -> Arc<CryptoProvider> {
    static PROVIDER: OnceLock<Arc<CryptoProvider>> = OnceLock::new();
    let build = || {
        let kx_groups = vec![
            aws_lc::kx_group::X25519MLKEM768,
            aws_lc::kx_group::X25519,
            aws_lc::kx_group::SECP256R1,
        ];
        Arc::new(CryptoProvider { kx_groups, ..aws_lc::default_provider() })
    };
    PROVIDER.get_or_init(build).clone()
}
