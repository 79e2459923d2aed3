//! The one-off work of `tierce data setup` and `tierce data upgrade`.

use std::io::{stdin, stdout};

use anyhow::{Result, bail, ensure};
use tierce_driver_protocol::setup::SetupRequest;

/// Reads a request from standard input, and prints the plan.
pub(crate) async fn set_up(driver: &str) -> Result<()> {
    let request: SetupRequest = serde_json::from_reader(stdin())?;
    // These values go into statements and configuration files.
    let is_hex = request.password.chars().all(|c| c.is_ascii_hexdigit());
    ensure!(is_hex && !request.password.is_empty(), "the password is not hexadecimal");
    for host in request.hosts.values() {
        let is_plain = host.chars().all(|c| c.is_ascii_alphanumeric() || ".:-_".contains(c));
        ensure!(is_plain && !host.is_empty(), "{host:?} is neither a host name nor an address");
    }
    let plan = match driver {
        "postgresql" => tierce_postgresql::setup::set_up(&request).await?,
        "mariadb" => tierce_mariadb::set_up(&request).await?,
        "valkey" | "redis" => tierce_valkey::set_up(driver, &request).await?,
        _ => bail!("the driver {driver} has no automatic set-up; follow its page"),
    };
    Ok(serde_json::to_writer(stdout(), &plan)?)
}

/// Reads a request from standard input, and prints the plan.
pub(crate) async fn upgrade(driver: &str) -> Result<()> {
    let request = serde_json::from_reader(stdin())?;
    ensure!(driver == "postgresql", "only the driver postgresql converts its data");
    Ok(serde_json::to_writer(stdout(), &tierce_postgresql::setup::upgrade(&request).await?)?)
}
