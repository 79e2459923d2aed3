//! `ocf:tierce:drain`: warns routers of a planned move before it happens.

use super::ResourceAgent;
use crate::call::{ActionError, AgentCall, Health, OcfCode, Result};
use crate::keeper::{Command, KeeperClient};
use crate::metadata::{AgentMetadata, ParameterSpec, action_spec, monitor_spec};

pub(crate) const METADATA: AgentMetadata = AgentMetadata {
    name: "drain",
    short_description: "Tells routers that a route will soon be withdrawn",
    long_description: "\
While this runs, the route of an ocf:tierce:bgp resource on the same node carries the community \
           GRACEFUL_SHUTDOWN (RFC 8326): routers that honour it leave this site as soon as \
           another one announces the prefix, and not before, so that no traffic is lost.

Keep it stopped (target-role=Stopped), colocated with the route and ordered after it. Start it \
           some seconds before a planned move; it ends with the route. It is useful only where \
           both sites may serve for a moment, or where the next site already stands by.

When the node freezes this changes nothing: it only lowers the preference of a route that the bgp \
resource keeps.",
    parameters: &[ParameterSpec::new(
        "route",
        "Name of the bgp resource",
        "The id of the ocf:tierce:bgp resource whose route is drained.",
    )
    .required()],
    actions: &[
        action_spec("start", 20),
        action_spec("stop", 20),
        monitor_spec(30, 0, None),
        action_spec("validate-all", 20),
        action_spec("meta-data", 5),
    ],
};

pub(crate) struct DrainAgent {
    bgp_resource_name: String,
}

impl DrainAgent {
    fn bgp_keeper_client<'a>(&self, call: &'a AgentCall) -> KeeperClient<'a> {
        KeeperClient::for_resource(call, super::bgp::METADATA.name, &self.bgp_resource_name)
    }

    fn not_announcing_error(&self) -> ActionError {
        let route = &self.bgp_resource_name;
        let reason =
            format!("{route} does not announce on this node; nothing was done; start it first");
        ActionError::new(OcfCode::GenericError, reason)
    }
}

impl ResourceAgent for DrainAgent {
    const METADATA: &AgentMetadata = &METADATA;

    fn from_parameters(call: &AgentCall) -> Result<Self> {
        Ok(Self { bgp_resource_name: call.required_param("route", "a resource's name")? })
    }

    async fn start(&self, call: &AgentCall) -> Result<Health> {
        if !self.bgp_keeper_client(call).is_running()? {
            return Err(self.not_announcing_error());
        }
        self.bgp_keeper_client(call).send_command(Command::SetDraining(true)).await?;
        Ok(Health::Running)
    }

    async fn stop(&self, call: &AgentCall) -> Result<()> {
        let keeper = self.bgp_keeper_client(call);
        if keeper.is_running()? && keeper.send_command(Command::Status).await?.is_draining {
            keeper.send_command(Command::SetDraining(false)).await?;
        }
        Ok(())
    }

    async fn monitor(&self, call: &AgentCall) -> Result<Health> {
        let keeper = self.bgp_keeper_client(call);
        let drained =
            keeper.is_running()? && keeper.send_command(Command::Status).await?.is_draining;
        Ok(if drained { Health::Running } else { Health::Stopped })
    }

    async fn check_prerequisites(&self, call: &AgentCall) -> Result<()> {
        if self.bgp_keeper_client(call).is_running()? {
            Ok(())
        } else {
            Err(self.not_announcing_error())
        }
    }
}
