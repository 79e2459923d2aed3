//! The errors of a fenced update, grouped by what the caller has to do next.

use std::net::SocketAddr;

use hickory_proto::op::ResponseCode;
use tierce_remedy::{Diagnose, Diagnosis, remedy};

use crate::fence::{DnsTerm, SiteName};

/// Who receives a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Peer {
    /// A name server.
    Server(SocketAddr),
    /// The API of Route 53.
    Route53,
}

impl From<SocketAddr> for Peer {
    fn from(address: SocketAddr) -> Self {
        Self::Server(address)
    }
}

impl std::fmt::Display for Peer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Server(address) => address.fmt(f),
            Self::Route53 => f.write_str("Route 53"),
        }
    }
}

/// Errors of this crate. Each says what happened, its effect, and the next step.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.diagnose())]
pub enum DnsError {
    /// A newer term is already in the fence: this site is no longer the holder.
    Superseded {
        /// DnsTerm found in the fence.
        term: DnsTerm,
        /// Site that wrote it.
        site: SiteName,
    },
    /// The same term was written by another site. A term has one holder, so this is an alarm.
    TermTaken {
        /// The contested term.
        term: DnsTerm,
        /// Site that wrote it first.
        site: SiteName,
    },
    /// The fence name holds something that is not a fence of this version.
    FenceUnreadable {
        /// Owner name of the record.
        name: String,
        /// What is wrong with it.
        why: String,
    },
    /// The update may or may not have been carried out.
    Ambiguous {
        /// Who was asked.
        server: Peer,
    },
    /// Attempts ran out while other writers kept winning; nothing of ours was written.
    Contended {
        /// Attempts made.
        attempts: u8,
    },
    /// The name server could not be reached; nothing was sent.
    Unreachable {
        /// Who was asked.
        server: Peer,
        /// The system's words.
        why: String,
    },
    /// Nothing usable came back in time.
    NoAnswer {
        /// Who was asked.
        server: Peer,
    },
    /// The name server answered with something that is not an answer to the question.
    BadAnswer {
        /// Name server asked.
        server: SocketAddr,
        /// What is wrong with it.
        why: String,
    },
    /// The name server refused the operation.
    Refused {
        /// Name server asked.
        server: SocketAddr,
        /// Its response code.
        code: ResponseCode,
    },
    /// The name server is no authority for the zone.
    ZoneMissing {
        /// Name server asked.
        server: SocketAddr,
        /// The zone.
        zone: String,
        /// Its response code.
        code: ResponseCode,
    },
    /// The name server serves the zone, but is not its primary.
    NotPrimary {
        /// Name server asked.
        server: SocketAddr,
        /// The zone.
        zone: String,
        /// Whom its SOA names.
        primary: String,
    },
    /// The name server serves the zone, and its policy refuses this writer or this name.
    NotPermitted {
        /// Name server asked.
        server: SocketAddr,
        /// The service's name.
        name: String,
        /// Its response code.
        code: ResponseCode,
    },
    /// Over TCP there is room for every answer.
    Truncated {
        /// Name server asked.
        server: SocketAddr,
    },
    /// An authority still serves something older.
    Behind {
        /// Name server asked.
        server: SocketAddr,
        /// What it serves.
        serves: String,
    },
    /// The name server did not accept our signature.
    Signature {
        /// Name server asked.
        server: SocketAddr,
        /// Which of the three faults it named.
        fault: TsigFault,
    },
    /// The answer's own signature is missing or wrong.
    AnswerUnsigned {
        /// Name server asked.
        server: SocketAddr,
        /// What is wrong with the signature.
        why: String,
    },
    /// Route 53 refused the request.
    Route53 {
        /// Its error code.
        code: String,
        /// The first line of its explanation.
        message: String,
    },
    /// EC2's metadata service gave no key.
    NoRole {
        /// What went wrong.
        why: String,
    },
    /// The name has a record that an update must not replace.
    ForeignRecord {
        /// The service's name.
        name: String,
        /// What kind of record it has.
        what: &'static str,
    },
    /// The request itself makes no sense.
    Invalid {
        /// What is wrong.
        what: String,
    },
    /// A key file cannot be used.
    KeyFile {
        /// The file.
        path: String,
        /// What is wrong with it.
        why: String,
    },
}

impl Diagnose for DnsError {
    fn diagnose(&self) -> Diagnosis {
        match self {
            Self::Superseded { term, site } => Diagnosis::new(format!(
                "the name is already held by {site} with the newer term {term}"
            ))
            .effect("nothing was written")
            .remedy(remedy!("stop serving and ask the ledger who holds the ticket")),
            Self::TermTaken { term, site } => Diagnosis::new(format!(
                "term {term} of this name was already written by {site}"
            ))
            .effect("nothing was written")
            .remedy(remedy!(
                "two sites claim one term: stop serving and compare both sites' ticket state"
            )),
            Self::FenceUnreadable { name, why } => {
                Diagnosis::new(format!("the fence record {name} is not readable ({why})"))
                    .effect("nothing was written")
                    .remedy(remedy!("look at it with `dig TXT {name}` and repair it by hand"))
            }
            Self::Ambiguous { server } => Diagnosis::new(format!(
                "the answer of {server} to an update was lost and could not be read back \
                     before the deadline"
            ))
            .effect("the record may be old or new")
            .remedy(remedy!("repeat the same update, which is safe")),
            Self::Contended { attempts } => {
                Diagnosis::new(format!("other writers won {attempts} times in a row"))
                    .effect("nothing was written")
                    .remedy(remedy!("see who writes the name besides the sites"))
            }
            Self::Unreachable { server, why } => {
                Diagnosis::new(format!("{server} cannot be reached ({why})"))
                    .effect("nothing was written")
                    .remedy(remedy!("check the path and repeat"))
            }
            Self::NoAnswer { server } => {
                Diagnosis::new(format!("{server} gave no answer before the deadline"))
                    .effect("nothing is known")
                    .remedy(remedy!("repeat"))
            }
            Self::BadAnswer { server, why } => {
                Diagnosis::new(format!("{server} sent a wrong answer ({why})"))
                    .effect("it was ignored")
                    .remedy(remedy!("check what listens there"))
            }
            Self::Refused { server, code } => {
                Diagnosis::new(format!("{server} refused with {code}"))
                    .effect("nothing was written")
                    .remedy(remedy!("{}", next_step(*code)))
            }
            Self::ZoneMissing { server, zone, code } => {
                Diagnosis::new(format!("{server} does not serve the zone {zone} ({code})"))
                    .effect("nothing was written")
                    .remedy(remedy!(
                        "compare the zone's name, and see that it is loaded there: dig SOA {zone} \
                     @{}",
                        server.ip()
                    ))
            }
            Self::NotPrimary { server, zone, primary } => Diagnosis::new(format!(
                "{server} takes no updates for {zone}: the zone names {primary} as its \
                     primary"
            ))
            .effect("nothing was written")
            .remedy(remedy!(
                "use that server, or, where {server} is the primary and hidden, allow this \
                     site's key to write there"
            )),
            Self::NotPermitted { server, name, code } => {
                Diagnosis::new(format!("{server} does not let this site write {name} ({code})"))
                    .effect("nothing was written")
                    .remedy(remedy!(
                        "allow its key to change A and AAAA of the name and TXT of _ticket.{name} \
                     (BIND: update-policy, Knot: acl, PowerDNS: TSIG-ALLOW-DNSUPDATE)"
                    ))
            }
            Self::Truncated { server } => Diagnosis::new(format!(
                "the answer of {server} was cut short although it came over TCP"
            ))
            .effect("it was not used")
            .remedy(remedy!(
                "look for a proxy in between, or a limit on answers in the server's settings"
            )),
            Self::Behind { server, serves } => {
                Diagnosis::new(format!("{server} still serves {serves}"))
                    .effect("clients that ask it go there")
                    .remedy(remedy!(
                        "see that the primary notifies it (BIND: also-notify, notify-delay 0) and \
                     lets it transfer the zone"
                    ))
            }
            Self::Signature { server, fault } => {
                Diagnosis::new(format!("{server} did not accept the signature: {fault}"))
                    .effect("nothing was written")
                    .remedy(remedy!("{}", fault.next_step()))
            }
            Self::AnswerUnsigned { server, why } => {
                Diagnosis::new(format!("the answer of {server} is not signed with the key ({why})"))
                    .effect("it was not trusted and the record may be old or new")
                    .remedy(remedy!("check the key on both ends and repeat"))
            }
            Self::Route53 { code, message } => {
                Diagnosis::new(format!("Route 53 refused with {code} ({message})"))
                    .effect("nothing was written")
                    .remedy(remedy!("{}", aws_step(code)))
            }
            Self::NoRole { why } => Diagnosis::new(format!(
                "this machine got no key from EC2's metadata service ({why})"
            ))
            .effect("nothing was sent")
            .remedy(remedy!(
                "attach a role to the instance, or name an AWS credentials file in key-file"
            )),
            Self::ForeignRecord { name, what } => Diagnosis::new(format!("{name} has {what}"))
                .effect("nothing was written")
                .remedy(remedy!("remove that record, or choose another name")),
            Self::Invalid { what } => Diagnosis::new(what)
                .effect("nothing was sent")
                .remedy(remedy!("correct the configuration")),
            Self::KeyFile { path, why } => {
                Diagnosis::new(format!("the key file {path} is refused ({why})"))
                    .effect("nothing was sent")
                    .remedy(remedy!("correct the file"))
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
    /// BADTIME: the clocks differ by more than the fudge.
    ClockOutOfFudge,
    /// A refusal without a reason, as PowerDNS gives it.
    Unsaid,
    /// Any other TSIG error code.
    Other,
}

impl std::fmt::Display for TsigFault {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::UnknownKey => "it does not know the key (BADKEY)",
            Self::WrongSecret => "the secret differs (BADSIG)",
            Self::ClockOutOfFudge => "the clocks differ too much (BADTIME)",
            Self::Unsaid => "it does not say why",
            Self::Other => "an unusual TSIG error",
        })
    }
}

impl TsigFault {
    fn next_step(self) -> &'static str {
        match self {
            Self::UnknownKey => {
                "compare the key's name and algorithm on both ends; Knot says so too when no acl \
                 of the zone has the key"
            }
            Self::WrongSecret => "compare the key's secret on both ends",
            Self::ClockOutOfFudge => "set both clocks (chronyc tracking) and repeat",
            Self::Unsaid => "compare the key's name, algorithm and secret, then both clocks",
            Self::Other => "look into the name server's log",
        }
    }
}

fn next_step(code: ResponseCode) -> &'static str {
    match code {
        ResponseCode::Refused => "allow this site to update the zone (allow-update, key)",
        ResponseCode::NotAuth => "ask the zone's primary, or check the zone's name",
        ResponseCode::NotZone => "the name is outside the zone: correct zone or name",
        ResponseCode::NotImp => "the server has no dynamic update: use the zone's primary",
        ResponseCode::ServFail => "look into the name server's log (read-only zone file?)",
        _ => "look into the name server's log",
    }
}

fn aws_step(code: &str) -> &'static str {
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
