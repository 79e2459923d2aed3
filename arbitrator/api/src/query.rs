//! Typed forms of the control requests that return data, and the trait that a daemon implements to
//! serve requests.
//!
//! Each typed request is sent as the [`ControlOp`] variant with the same fields. All other variants
//! return only a [`CommandSuccess`].

use std::collections::BTreeMap;

use tierce_rpc_protocol::{Call, Outcome};
use tierce_ticket::data::DataOp;

use crate::control::{
    AlertHookView, CommandSuccess, ControlOp, CopyFacts, DecisionView, ErrorView, MAX_LINE_BYTES,
    PlanView, Reply, Request, StatusView, TenantView, TicketView,
};
use crate::credential::Credential;
use crate::headroom::LinkMeasurement;
use crate::units::Span;

/// Any call of the control socket.
pub trait ControlCall: Call<Request = Request, Error = ErrorView> {}

impl<C: Call<Request = Request, Error = ErrorView>> ControlCall for C {}

macro_rules! impl_call {
    ($call:ty, $response:ty, $reply:pat => $value:expr) => {
        impl Call for $call {
            type Request = Request;
            type Reply = Reply;
            type Response = $response;
            type Error = ErrorView;
            const MAX_REPLY_BYTES: usize = MAX_LINE_BYTES;

            fn into_request(self) -> Request {
                self.into()
            }

            fn interpret(reply: Reply) -> Outcome<$response, ErrorView> {
                match reply {
                    $reply => Outcome::Done($value),
                    Reply::Progress { text } => Outcome::Progress(text),
                    Reply::Error(error) => Outcome::Refused(error),
                    _ => Outcome::Mismatch,
                }
            }
        }
    };
}

macro_rules! queries {
    ($(
        $name:ident = $ask:ident { $($field:ident: $type:ty),* } -> $response:ty,
        $reply:pat => $value:expr,
        $method:ident => $wrap:expr;
    )+) => {
        $(
            #[doc = concat!("The typed form of `ControlOp::", stringify!($ask), "`.")]
            #[derive(Clone, Debug)]
            pub struct $name { $(pub $field: $type),* }

            impl From<$name> for Request {
                fn from($name { $($field),* }: $name) -> Self {
                    ControlOp::$ask { $($field),* }.into()
                }
            }

            impl_call!($name, $response, $reply => $value);
        )+

        /// A server of the control socket. It has one method for each typed request, so that a
        /// daemon cannot answer a request with the wrong kind of reply.
        pub trait Handler {
            /// The reason for a refusal.
            type Error: Send;

            /// Returns the refusal of a request that this kind of daemon does not serve.
            fn unsupported() -> Self::Error;

            /// Carries out a request that has no method of its own.
            fn execute(
                &self,
                ask: ControlOp,
            ) -> impl Future<Output = Result<CommandSuccess, Self::Error>> + Send;

            $(
                #[doc = concat!("Answers [`", stringify!($name), "`]. The default refuses it.")]
                fn $method(
                    &self,
                    _query: $name,
                ) -> impl Future<Output = Result<$response, Self::Error>> + Send {
                    std::future::ready(Err(Self::unsupported()))
                }
            )+
        }

        /// Passes a request to its method of `handler`, and wraps the response for the wire.
        ///
        /// # Errors
        ///
        /// Returns the handler's error if it refuses the request or does not support it.
        pub async fn dispatch<H: Handler>(handler: &H, ask: ControlOp) -> Result<Reply, H::Error> {
            match ask {
                $(ControlOp::$ask { $($field),* } => {
                    handler.$method($name { $($field),* }).await.map($wrap)
                })+
                command => handler.execute(command).await.map(Reply::Done),
            }
        }
    };
}

impl_call!(ControlOp, CommandSuccess, Reply::Done(done) => done);

queries! {
    GetStatus = Status { linear: bool } -> StatusView,
        Reply::Status(view) => *view,
        get_status => |view| Reply::Status(Box::new(view));
    GetTicket = Ticket { name: String } -> TicketView,
        Reply::Ticket(view) => *view,
        get_ticket => |view| Reply::Ticket(Box::new(view));
    GetPlan = Plan { name: String, to: Option<String> } -> PlanView,
        Reply::Plan(view) => *view,
        get_plan => |view| Reply::Plan(Box::new(view));
    GetHistory = History { name: Option<String>, limit: u32 } -> Vec<DecisionView>,
        Reply::History { decisions } => decisions,
        get_history => |decisions| Reply::History { decisions };
    GetAlerts = Alerts { test: bool } -> Vec<AlertHookView>,
        Reply::Alerts { hooks } => hooks,
        get_alerts => |hooks| Reply::Alerts { hooks };
    GetCopies = Copies { node: String, unless: Vec<u64> } -> BTreeMap<String, CopyFacts>,
        Reply::Copies { tickets } => tickets,
        get_copies => |tickets| Reply::Copies { tickets };
    CommitCopy = CommitCopy { name: String, op: Box<DataOp> } -> BTreeMap<String, CopyFacts>,
        Reply::Copies { tickets } => tickets,
        commit_copy => |tickets| Reply::Copies { tickets };
    IssueCredential = IssueCredential { name: String, credential: Option<String> } -> Credential,
        Reply::Credential(credential) => *credential,
        issue_credential => |credential| Reply::Credential(Box::new(credential));
    MeasureLinks = MeasureLinks { duration: Span } -> Vec<LinkMeasurement>,
        Reply::Links { links } => links,
        measure_links => |links| Reply::Links { links };
    ListTenants = TenantList {} -> Vec<TenantView>,
        Reply::Tenants { tenants } => tenants,
        list_tenants => |tenants| Reply::Tenants { tenants };
}
