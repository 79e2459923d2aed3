//! The shell commands with which an operator runs each product.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Product {
    Tierce,
    /// With Pacemaker, as `pages/year-booth.md` sets it up.
    Booth,
}

impl Product {
    /// Succeeds on a server if nothing is left to recover.
    pub(super) fn health_command(self) -> &'static str {
        match self {
            Self::Tierce => "tierce status --check",
            Self::Booth => {
                r"birdc show protocols core | grep Established
                state=$(crm_mon -1)
                echo $state | grep 'Online: \[ .1 .2 \].*booth-site): Started'
                if echo $state | grep -E 'FAILED|Starting|Stopping'; then exit 1; fi
                crmadmin --status $(crmadmin --dc_lookup --quiet) | grep S_IDLE
                for member in paris london 10.0.0.3; do
                    timeout 5 booth list -s $member | grep 'leader: 10'
                done"
            }
        }
    }

    pub(super) fn status_command(self) -> &'static str {
        match self {
            Self::Tierce => "tierce status",
            Self::Booth => "crm_mon -1 --inactive --tickets; timeout 5 booth list",
        }
    }

    /// Runs on the machine that has the service.
    pub(super) fn move_command(self, ticket: &str, site: &str) -> String {
        match self {
            Self::Tierce => format!("tierce tickets move {ticket} --to {site} --yes"),
            // booth does not wait for the service to stop, so a careful operator does.
            Self::Booth => format!(
                "booth revoke -w -s {site} {ticket}
                while pgrep --exact nginx >/dev/null; do sleep 0.1; done
                booth grant -w -s {site} {ticket}"
            ),
        }
    }

    /// Succeeds on the node whose daemon renews its site's lease.
    pub(super) fn acting_node_test(self) -> &'static str {
        match self {
            Self::Tierce => r#"tierce cluster | grep "agent on $(uname -n) acts""#,
            Self::Booth => "pgrep --exact boothd",
        }
    }

    pub(super) fn restart_command(self) -> &'static str {
        match self {
            Self::Tierce => "systemctl restart tierce-agent",
            Self::Booth => "crm_resource --restart --resource boothd",
        }
    }

    pub(super) fn crash_command(self) -> &'static str {
        match self {
            Self::Tierce => "systemctl kill --kill-whom=main --signal=KILL tierce-agent",
            Self::Booth => "pkill -KILL --exact boothd",
        }
    }

    pub(super) fn upgrade_command(self) -> &'static str {
        match self {
            Self::Tierce => "dpkg -i /opt/tierce.deb",
            Self::Booth => "dpkg -i /opt/booth_*.deb",
        }
    }
}
