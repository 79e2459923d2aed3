//! The errors of a fenced update, each with its effect and a remedy for the operator.

use std::net::SocketAddr;

use hickory_proto::op::ResponseCode;
use tierce_remedy::{Diagnose, Diagnosis, Remedy, Tierce, remedy};

use crate::fence::{DnsTerm, SiteName};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DnsEndpoint {
    Server(SocketAddr),
    Route53,
}

impl From<SocketAddr> for DnsEndpoint {
    fn from(address: SocketAddr) -> Self {
        Self::Server(address)
    }
}

impl std::fmt::Display for DnsEndpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Server(address) => address.fmt(f),
            Self::Route53 => f.write_str("Route 53"),
        }
    }
}

/// Each message states the cause, the effect and the next step.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.diagnose())]
pub enum DnsError {
    /// The fence record has a newer term. Either this site is no longer the holder, or another
    /// ticket or cluster has left the record.
    Superseded {
        /// The DNS name of the fence record.
        record: String,
        term: DnsTerm,
        site: SiteName,
    },
    /// Another site has written the same term. Each term has only one holder, so this must never
    /// happen.
    TermConflict {
        /// The DNS name of the fence record.
        record: String,
        term: DnsTerm,
        /// The site that wrote the term first.
        site: SiteName,
    },
    /// The TXT data at `_ticket.<name>` is not a valid version 1 fence record.
    FenceUnreadable {
        /// The DNS name of the fence record.
        name: String,
        reason: String,
    },
    /// The response was lost and reading back failed, so the update may or may not have been
    /// applied.
    OutcomeUnknown {
        server: DnsEndpoint,
    },
    /// Every attempt lost the race against another writer. Nothing was written.
    Contended {
        attempts: u8,
    },
    /// The name server could not be reached; nothing was sent.
    Unreachable {
        server: DnsEndpoint,
        reason: String,
    },
    /// No usable response arrived before the deadline.
    NoResponse {
        server: DnsEndpoint,
    },
    /// The response is malformed, not authoritative, or does not match the query.
    InvalidResponse {
        server: SocketAddr,
        reason: String,
    },
    Refused {
        server: SocketAddr,
        code: ResponseCode,
    },
    /// The name server is not authoritative for the zone.
    ZoneMissing {
        server: SocketAddr,
        zone: String,
        code: ResponseCode,
    },
    /// The name belongs to `zone`, which lies below the configured one.
    ChildZone {
        name: String,
        zone: String,
    },
    /// The name server serves the zone, but is not its primary.
    NotPrimary {
        server: SocketAddr,
        zone: String,
        /// The MNAME of the zone's SOA record.
        primary: String,
    },
    /// The server's updates do not find the fence record that its queries return.
    StaleSecondary {
        server: SocketAddr,
    },
    /// The name server serves the zone, and its policy refuses this writer or this name.
    NotPermitted {
        server: SocketAddr,
        name: String,
        code: ResponseCode,
    },
    /// A TCP response had the truncation (TC) bit set, although TCP should never need truncation.
    Truncated {
        server: SocketAddr,
    },
    /// An authoritative server has not received the latest update yet.
    ServerLagging {
        server: SocketAddr,
        served_records: String,
    },
    /// The server's TSIG verification of the request failed.
    SignatureRejected {
        server: SocketAddr,
        fault: TsigFault,
    },
    /// The response's TSIG signature is missing or invalid.
    UnauthenticatedResponse {
        server: SocketAddr,
        reason: String,
    },
    Route53 {
        code: String,
        /// Only the first line of the API's error message.
        message: String,
    },
    /// Route 53 answered an update with HTTP 5xx, and no retry succeeded. It may have been applied.
    Route53Failure,
    /// The EC2 metadata service returned no key for an instance role.
    NoInstanceCredentials {
        reason: String,
    },
    /// The name has a record that an update must not replace.
    ConflictingRecord {
        name: String,
        description: &'static str,
    },
    /// The fence record has a term that this cluster's ledger has not reached.
    ForeignFence {
        /// The DNS name of the fence record.
        record: String,
        term: DnsTerm,
    },
    InvalidInput {
        reason: String,
    },
    KeyFile {
        path: String,
        reason: String,
    },
}

impl DnsError {
    /// Returns true if the server gave no conclusive answer, so that its records are unknown.
    pub fn is_unanswered(&self) -> bool {
        matches!(
            self,
            Self::Unreachable { .. }
                | Self::NoResponse { .. }
                | Self::OutcomeUnknown { .. }
                | Self::Route53Failure
        )
    }

    /// Returns the server if it reports a fault of its own, which other sites would meet too.
    pub fn failing_server(&self) -> Option<DnsEndpoint> {
        match self {
            Self::Refused { server, code: ResponseCode::ServFail } => Some((*server).into()),
            Self::Route53Failure => Some(DnsEndpoint::Route53),
            _ => None,
        }
    }

    /// Returns true if the fence record belongs to another holder with the same or a newer term.
    pub fn is_superseded(&self) -> bool {
        matches!(self, Self::Superseded { .. } | Self::TermConflict { .. })
    }

    /// Like `diagnose`, for a caller who knows that the refused term is the current one of
    /// `ticket`. The fence record then cannot stem from a successor.
    pub fn diagnose_for_holder(&self, ticket: &str) -> Diagnosis {
        match self {
            Self::Superseded { record, term, site } | Self::TermConflict { record, term, site } => {
                let cause = format!(
                    "{site} wrote the name for another ticket or cluster, with term {term}"
                );
                let remedy = remedy!(
                    "once only {ticket} has the name, {} (no downtime), or get a newer term: {}",
                    delete_fence_remedy(record),
                    Tierce::TicketsMove(&ticket, &"SITE")
                );
                Diagnosis::new(cause)
                    .with_effect("the name keeps its old addresses")
                    .with_remedy(remedy)
            }
            _ => self.diagnose(),
        }
    }
}

impl Diagnose for DnsError {
    fn diagnose(&self) -> Diagnosis {
        match self {
            Self::Superseded { record, term, site } => {
                Diagnosis::new(format!("{site} already holds the name with the newer term {term}"))
                    .with_effect("nothing was written")
                    .with_remedy(stale_fence_remedy(record))
            }
            Self::TermConflict { record, term, site } => {
                Diagnosis::new(format!("term {term} of this name was already written by {site}"))
                    .with_effect("nothing was written")
                    .with_remedy(stale_fence_remedy(record))
            }
            Self::FenceUnreadable { name, reason } => {
                Diagnosis::new(format!("the fence record {name} is not readable ({reason})"))
                    .with_effect("nothing was written")
                    .with_remedy(remedy!(
                        "look at it with `dig TXT {name}`, and {}",
                        delete_fence_remedy(name)
                    ))
            }
            Self::OutcomeUnknown { server } => Diagnosis::new(format!(
                "the answer of {server} to an update was lost and could not be read back \
                     before the deadline"
            ))
            .with_effect("the record may be old or new")
            .with_remedy(remedy!("repeat the same update, which is safe")),
            Self::Contended { attempts } => {
                Diagnosis::new(format!("other writers won {attempts} times in a row"))
                    .with_effect("nothing was written")
                    .with_remedy(remedy!("find out what else updates the name"))
            }
            Self::Unreachable { server, reason } => {
                Diagnosis::new(format!("{server} cannot be reached ({reason})"))
                    .with_effect("nothing was written")
                    .with_remedy(remedy!("start the name server, or repair the path to it"))
            }
            Self::NoResponse { server } => {
                Diagnosis::new(format!("{server} gave no answer before the deadline"))
                    .with_effect("the state of the record is unknown")
                    .with_remedy(remedy!("check the name server, and the path to it"))
            }
            Self::InvalidResponse { server, reason } => {
                Diagnosis::new(format!("{server} sent an invalid response ({reason})"))
                    .with_effect("it was ignored")
                    .with_remedy(remedy!("check what listens there"))
            }
            Self::Refused { server, code } => {
                Diagnosis::new(format!("{server} refused with {code}"))
                    .with_effect("nothing was written")
                    .with_remedy(remedy!("{}", rcode_remedy(*code)))
            }
            Self::ZoneMissing { server, zone, code } => {
                Diagnosis::new(format!("{server} does not serve the zone {zone} ({code})"))
                    .with_effect("nothing was written")
                    .with_remedy(remedy!(
                        "check the zone's name, and that it is loaded there: dig SOA {zone} \
                     @{}",
                        server.ip()
                    ))
            }
            Self::ChildZone { name, zone } => {
                Diagnosis::new(format!("{name} is in the zone {zone}"))
                    .with_effect("no client would see an update")
                    .with_remedy(remedy!("configure that zone and its primary"))
            }
            Self::NotPrimary { server, zone, primary } => Diagnosis::new(format!(
                "{server} takes no updates for {zone}: the zone names {primary} as its \
                     primary"
            ))
            .with_effect("nothing was written")
            .with_remedy(remedy!(
                "use that server, or, where {server} is the primary and hidden, allow this \
                     site's key to write there"
            )),
            Self::StaleSecondary { server } => Diagnosis::new(format!(
                "{server} serves an outdated zone, like a secondary that forwards updates"
            ))
            .with_effect("nothing was written")
            .with_remedy(remedy!("list only primaries in `server`, and secondaries in `verify`")),
            Self::NotPermitted { server, name, code } => {
                Diagnosis::new(format!("{server} does not let this site write {name} ({code})"))
                    .with_effect("nothing was written")
                    .with_remedy(remedy!(
                        "allow its key to change A and AAAA of the name and TXT of _ticket.{name} \
                     (BIND: update-policy, Knot: acl, PowerDNS: TSIG-ALLOW-DNSUPDATE), or thaw a \
                     frozen zone"
                    ))
            }
            Self::Truncated { server } => Diagnosis::new(format!(
                "the answer of {server} was cut short although it came over TCP"
            ))
            .with_effect("it was not used")
            .with_remedy(remedy!(
                "look for a proxy in between, or a limit on answers in the server's settings"
            )),
            Self::ServerLagging { server, served_records: served } => Diagnosis::new(format!(
                "{server} still serves {served}"
            ))
            .with_effect("clients of this server get the old addresses")
            .with_remedy(remedy!(
                "check that the primary notifies it (BIND: also-notify, notify-delay 0) and \
                     lets it transfer the zone"
            )),
            // Status would redact the words that follow "signature:" or "secret".
            Self::SignatureRejected { server, fault } => {
                Diagnosis::new(format!("{server} rejected the signed request: {fault}"))
                    .with_effect("nothing was written")
                    .with_remedy(remedy!("{}", fault.remedy_text()))
            }
            Self::UnauthenticatedResponse { server, reason } => Diagnosis::new(format!(
                "the answer of {server} is not signed with the key ({reason})"
            ))
            .with_effect("it was not trusted and the record may be old or new")
            .with_remedy(remedy!("check the key on both ends and repeat")),
            Self::Route53 { code, message } => {
                Diagnosis::new(format!("Route 53 refused with {code} ({message})"))
                    .with_effect("nothing was written")
                    .with_remedy(remedy!("{}", route53_remedy(code)))
            }
            Self::Route53Failure => Diagnosis::new("Route 53 answered with a server error")
                .with_effect("the record may be old or new")
                .with_remedy(remedy!("look at the AWS Health Dashboard")),
            Self::NoInstanceCredentials { reason } => Diagnosis::new(format!(
                "this machine got no key from EC2's metadata service ({reason})"
            ))
            .with_effect("nothing was sent")
            .with_remedy(remedy!(
                "attach a role to the instance, or name an AWS credentials file in key-file"
            )),
            Self::ConflictingRecord { name, description } => {
                Diagnosis::new(format!("{name} has {description}"))
                    .with_effect("nothing was written")
                    .with_remedy(remedy!("remove that record, or choose another name"))
            }
            Self::ForeignFence { record, term } => Diagnosis::new(format!(
                "the fence record {record} has term {term}, which this cluster has not granted"
            ))
            .with_effect("the name server would refuse the next holder")
            .with_remedy(remedy!(
                "if no other cluster uses the name, {}",
                delete_fence_remedy(record)
            )),
            Self::InvalidInput { reason: description } => Diagnosis::new(description)
                .with_effect("nothing was sent")
                .with_remedy(remedy!("correct the configuration")),
            Self::KeyFile { path, reason } => {
                Diagnosis::new(format!("the key file {path} is refused ({reason})"))
                    .with_effect("nothing was sent")
                    .with_remedy(remedy!("correct the file"))
            }
        }
    }
}

/// Why a name server did not accept a signature (RFC 8945 section 5.2).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TsigFault {
    /// BADKEY: the server does not know the key's name or algorithm.
    UnknownKey,
    /// BADSIG: the key's secret differs.
    WrongSecret,
    /// BADTIME: the clocks differ by more than the signature's tolerance (the TSIG "fudge").
    ClockSkew,
    /// The server refused the signature without a TSIG error code, as PowerDNS does.
    Unspecified,
    /// Any other TSIG error code.
    Other,
}

impl std::fmt::Display for TsigFault {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::UnknownKey => "it does not know the key (BADKEY)",
            Self::WrongSecret => "its copy of the key differs (BADSIG)",
            Self::ClockSkew => "the clocks differ too much (BADTIME)",
            Self::Unspecified => "no reason given",
            Self::Other => "an unusual TSIG error",
        })
    }
}

impl TsigFault {
    fn remedy_text(self) -> &'static str {
        match self {
            Self::UnknownKey => {
                "compare the key's name and algorithm on both ends; Knot says so too when no acl \
                 of the zone has the key"
            }
            Self::WrongSecret => "compare the key's secret on both ends",
            Self::ClockSkew => "set both clocks (chronyc tracking) and repeat",
            Self::Unspecified => "compare the key's name, algorithm and secret, then both clocks",
            Self::Other => "look into the name server's log",
        }
    }
}

/// The name may also have the TXT values of others. See `fence::is_foreign_value`.
fn delete_fence_remedy(record: &str) -> Remedy {
    remedy!("delete only TXT \"v=NUMBER ...\" at {record}")
}

fn stale_fence_remedy(record: &str) -> Remedy {
    remedy!("if that term is from another ticket or cluster, {}", delete_fence_remedy(record))
}

fn rcode_remedy(code: ResponseCode) -> &'static str {
    match code {
        ResponseCode::Refused => "allow this site to update the zone (allow-update, key)",
        ResponseCode::NotAuth => "ask the zone's primary, or check the zone's name",
        ResponseCode::NotZone => "the name is outside the zone: correct zone or name",
        ResponseCode::NotImp => "the server has no dynamic update: use the zone's primary",
        ResponseCode::ServFail => "look into the name server's log (read-only zone file?)",
        _ => "look into the name server's log",
    }
}

fn route53_remedy(code: &str) -> &'static str {
    match code {
        "AccessDenied" => {
            "allow route53:ListResourceRecordSets and route53:ChangeResourceRecordSets for the zone"
        }
        "InvalidClientTokenId" | "ExpiredToken" => "put a valid access key into key-file",
        "SignatureDoesNotMatch" | "RequestExpired" => {
            "check the key's secret, the region, and this machine's clock (chronyc tracking)"
        }
        "NoSuchHostedZone" => "compare hosted-zone with: aws route53 list-hosted-zones",
        "Throttling" | "PriorRequestNotComplete" => "repeat, and see what else calls Route 53",
        _ => "compare zone and name with: aws route53 list-resource-record-sets",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remedies_spare_foreign_txt_values() {
        let (term, site) = (DnsTerm(5), SiteName::new("a").unwrap());
        for error in [
            DnsError::Superseded { record: "n".into(), term, site: site.clone() },
            DnsError::TermConflict { record: "n".into(), term, site },
            DnsError::ForeignFence { record: "n".into(), term },
            DnsError::FenceUnreadable { name: "n".into(), reason: String::new() },
        ] {
            for text in [error.to_string(), error.diagnose_for_holder("web").to_string()] {
                assert!(text.contains("delete only TXT \"v=NUMBER ...\" at n"), "{text}");
            }
        }
    }
}
