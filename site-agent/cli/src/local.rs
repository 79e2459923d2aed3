//! Locates the configuration file and the control socket of this machine's agent.

use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::unistd::{AccessFlags, access};
use tierce_config::{Config, NODE_SOCKET_NAME};
use tierce_output::client::{CONFIG_ENV_VAR, Client, DEFAULT_AGENT_SOCKET};
use tierce_remedy::{Remedy, remedy};

use crate::CliContext;

/// The path that the distribution packages use.
pub(crate) const DEFAULT_CONFIG_PATH: &str = "/etc/tierce/agent.toml";

/// Targets `--socket` if given, and otherwise this machine's daemon. A user who may not use that
/// socket gets the agent's read-only one.
pub(crate) fn daemon_client(ctx: &CliContext) -> Client {
    let socket = ctx.globals.socket.clone().unwrap_or_else(default_socket_path);
    Client::new(ctx, reader_socket_for(&socket).unwrap_or(socket))
}

/// Returns the agent's read-only socket for the site's nodes, if this user has to use that.
pub(crate) fn reader_node_socket(ctx: &CliContext) -> Option<PathBuf> {
    let socket = ctx.globals.socket.clone().unwrap_or_else(default_socket_path);
    Some(reader_socket_for(&socket)?.with_file_name(NODE_SOCKET_NAME)).filter(|path| path.exists())
}

fn reader_socket_for(socket: &Path) -> Option<PathBuf> {
    let status_socket = Config::status_socket_for(socket);
    (access(socket, AccessFlags::W_OK) == Err(Errno::EACCES) && status_socket.exists())
        .then_some(status_socket)
}

/// Returns the path of agent.toml. The environment variable named by `CONFIG_ENV_VAR` overrides it,
/// which gives each machine of a lab its own file.
pub(crate) fn default_config_path() -> PathBuf {
    std::env::var_os(CONFIG_ENV_VAR).map_or_else(|| DEFAULT_CONFIG_PATH.into(), PathBuf::from)
}

fn default_socket_path() -> PathBuf {
    let standard = Path::new(DEFAULT_AGENT_SOCKET);
    if standard.exists() {
        return standard.to_owned();
    }
    let arbitrator = Path::new(tierce_arbitrator::DEFAULT_DATA_DIR).join("control.sock");
    match Config::load(&default_config_path()) {
        Ok(config) => config.control_socket(),
        Err(_)
            if !default_config_path().exists() && arbitrator.with_file_name("tenants").exists() =>
        {
            arbitrator
        }
        Err(_) => standard.to_owned(),
    }
}

/// Returns a warning and its remedy if the kernel has a gate for an address that no ticket in
/// agent.toml uses. The agent never opens such a gate, so the address stays blocked.
pub(crate) fn stale_gates_warning(config: &Config) -> Option<(String, Remedy)> {
    let addresses: Vec<_> =
        tierce_agent::stale_gate_addresses(config).iter().map(ToString::to_string).collect();
    let message = format!(
        "the kernel's gate blocks {} here, and no ticket in agent.toml has that address",
        addresses.join(", ")
    );
    let hint = remedy!(
        "unless an ocf:tierce resource uses it: nft delete table inet tierce; \
                nft delete table arp tierce"
    );
    (!addresses.is_empty()).then_some((message, hint))
}
