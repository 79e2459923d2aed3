//! The names of the protocols that a TLS handshake can choose (ALPN).

/// Traffic between members. The number is the version of the wire format.
pub(crate) const MEMBER_ALPN: &[u8] = b"tierce/1";
/// The protocol with which a new member joins. It also serves certificate renewals, and requests
/// for the certificate revocation list.
pub const JOIN_ALPN: &[u8] = b"tierce-join/1";
/// Request and response are each a DER-encoded CRL, or empty if the sender has none.
pub(crate) const CRL_EXCHANGE_ALPN: &[u8] = b"tierce-revoked/1";
pub(crate) const VERDICT_ALPN: &[u8] = b"tierce-verdict/1";
pub(crate) const REPORT_ALPN: &[u8] = b"tierce-report/1";
pub(crate) const LEASE_ALPN: &[u8] = b"tierce-lease/1";
pub(crate) const RELAY_ALPN: &[u8] = b"tierce-relay/1";
/// Between the nodes of one site.
pub(crate) const KEY_EXCHANGE_ALPN: &[u8] = b"tierce-keys/1";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protocol_names_match_golden_bytes() {
        let names = [
            MEMBER_ALPN,
            JOIN_ALPN,
            CRL_EXCHANGE_ALPN,
            VERDICT_ALPN,
            REPORT_ALPN,
            LEASE_ALPN,
            RELAY_ALPN,
            KEY_EXCHANGE_ALPN,
            crate::link::STANDBY_ALPN,
        ];
        tierce_tests::golden::assert_same_bytes("bytes/link-alpn.hex", &names);
    }
}
