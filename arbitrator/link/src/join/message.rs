//! The messages of a join connection: one request and one answer in postcard, on the two halves of
//! one stream. The decoders accept any input, and the reader bounds its size.

use serde::{Deserialize, Serialize};

use crate::identity::Identity;
use crate::pki::invitation::{JoinRefusal, Secret};

/// What a client asks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JoinRequest {
    /// A certificate for an invitation.
    Join {
        /// Who the client believes to be.
        identity: Identity,
        /// The invitation's secret.
        secret: Secret,
        /// Signing request, DER.
        csr: Vec<u8>,
    },
    /// A new certificate for the one shown in the handshake.
    Renew {
        /// Signing request, DER.
        csr: Vec<u8>,
    },
    /// The revocation list; a certificate must be shown.
    Crl,
    /// The encrypted set-up of an invitation, by its id.
    Setup([u8; 32]),
}

/// What the server answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JoinResponse {
    /// Here is the certificate.
    Granted {
        /// DER.
        cert: Vec<u8>,
        /// The authority's certificate, DER.
        ca: Vec<u8>,
        /// The revocation list, DER.
        crl: Option<Vec<u8>>,
    },
    /// Here is the revocation list, if anything was ever revoked.
    Crl(Option<Vec<u8>>),
    /// No, and why.
    Refused(JoinRefusal),
    /// Here is the encrypted set-up.
    Setup(Vec<u8>),
}

impl JoinRequest {
    /// The bytes that travel.
    pub fn encode(&self) -> Option<Vec<u8>> {
        postcard::to_stdvec(self).ok()
    }

    /// Reads what came; `None` is garbage.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        whole(bytes)
    }
}

impl JoinResponse {
    /// The bytes that travel.
    pub fn encode(&self) -> Option<Vec<u8>> {
        postcard::to_stdvec(self).ok()
    }

    /// Reads what came; `None` is garbage.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        whole(bytes)
    }
}

fn whole<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Option<T> {
    match postcard::take_from_bytes(bytes) {
        Ok((value, [])) => Some(value),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Role;
    use tierce_tests::fuzz;

    #[test]
    fn messages_survive_the_wire_and_nothing_may_follow_them() {
        let identity = Identity::new("t", Role::Site, "a").unwrap();
        let request = JoinRequest::Join { identity, secret: Secret([1; 32]), csr: vec![1, 2, 3] };
        let mut bytes = request.encode().unwrap();
        assert_eq!(JoinRequest::decode(&bytes), Some(request));
        bytes.push(0);
        assert_eq!(JoinRequest::decode(&bytes), None);
        let response = JoinResponse::Refused(JoinRefusal::Used);
        assert_eq!(JoinResponse::decode(&response.encode().unwrap()), Some(response));
    }

    #[test]
    fn any_bytes_are_a_join_message_or_an_error() {
        let identity = Identity::new("t", Role::Site, "a").unwrap();
        let secret = Secret([1; 32]);
        let invited = Box::new(identity.clone());
        let samples = vec![
            JoinRequest::Join { identity, secret, csr: vec![1, 2, 3] }.encode().unwrap(),
            JoinRequest::Renew { csr: vec![7; 40] }.encode().unwrap(),
            JoinResponse::Granted { cert: vec![1], ca: vec![2], crl: Some(vec![3]) }
                .encode()
                .unwrap(),
            JoinResponse::Refused(JoinRefusal::WrongName { invited }).encode().unwrap(),
        ];
        bolero::check!().for_each(|bytes: &[u8]| {
            for input in fuzz::inputs(&samples, bytes) {
                if let Some(request) = JoinRequest::decode(&input) {
                    assert_eq!(JoinRequest::decode(&request.encode().unwrap()), Some(request));
                }
                if let Some(response) = JoinResponse::decode(&input) {
                    assert_eq!(JoinResponse::decode(&response.encode().unwrap()), Some(response));
                }
            }
        });
    }
}
