//! AWS Signature Version 4, without I/O. The tests have botocore check each signature.

use std::fmt::Write as _;

use aws_lc_rs::{digest, hmac};
use data_encoding::HEXLOWER;
use jiff::Timestamp;

use crate::hosted_zone::{AccessKey, HostedZone};

/// The signature requires that `path` and `query` need no escaping, and that `query` is sorted by
/// parameter name.
#[derive(Clone)]
pub(super) struct ApiRequest {
    pub(super) method: &'static str,
    pub(super) path: String,
    pub(super) query: String,
    pub(super) body: String,
}

pub(super) fn auth_headers(
    request: &ApiRequest,
    zone: &HostedZone,
    key: &AccessKey,
    now: Timestamp,
) -> Vec<(&'static str, String)> {
    let day = now.strftime("%Y%m%d");
    let timestamp = now.strftime("%Y%m%dT%H%M%SZ").to_string();
    let mut headers =
        vec![("host", zone.endpoint_host().to_owned()), ("x-amz-date", timestamp.clone())];
    headers.extend(key.session_token.clone().map(|token| ("x-amz-security-token", token)));
    let signed_headers = headers.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(";");

    let mut canonical = format!("{}\n{}\n{}\n", request.method, request.path, request.query);
    for (name, value) in &headers {
        let _ = writeln!(canonical, "{name}:{value}");
    }
    let _ = write!(canonical, "\n{signed_headers}\n{}", sha256_hex(&request.body));

    let scope = format!("{day}/{}/route53/aws4_request", zone.region);
    let string_to_sign =
        format!("AWS4-HMAC-SHA256\n{timestamp}\n{scope}\n{}", sha256_hex(&canonical));
    let mut mac = format!("AWS4{}", key.secret).into_bytes();
    for part in scope.split('/').chain([string_to_sign.as_str()]) {
        mac = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &mac), part.as_bytes()).as_ref().into();
    }
    let (id, mac) = (&key.id, HEXLOWER.encode(&mac));
    let authorization =
        format!("Credential={id}/{scope}, SignedHeaders={signed_headers}, Signature={mac}");
    headers.push(("authorization", format!("AWS4-HMAC-SHA256 {authorization}")));
    headers
}

fn sha256_hex(text: &str) -> String {
    HEXLOWER.encode(digest::digest(&digest::SHA256, text.as_bytes()).as_ref())
}
