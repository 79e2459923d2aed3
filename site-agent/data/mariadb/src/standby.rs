//! Starts and ends a standby's replication.

use std::fs;
use std::time::Duration;

use mysql_async::ServerError;
use tierce_driver_api::tools::{blocking, wait_until};
use tierce_driver_api::{Context as _, Peer, Result, bail, ensure};

use crate::Mariadb;
use crate::primary::DISABLE_SEMI_SYNC;
use crate::session::{Session, quote};
use crate::settings::{Options, split_address};
use crate::stall::StallMonitor;
use crate::status::{FILTER_PROBLEM, GtidPosition, RelayLogScan, SKIPPED_EVENTS_PROBLEM};
use crate::tools::{run_piped, tool_with_options};

/// `source` is the quoted name of the connection.
async fn scan_relay_log(
    session: &mut Session,
    source: &str,
    applied: GtidPosition,
) -> Result<RelayLogScan> {
    let show = format!("show relaylog {source} events");
    let first = session.run(&[&format!("{show} limit 1")]).await?;
    let (stem, number) = first.text("Log_name").rsplit_once('.').context("it has no relay log")?;
    let mut scan = RelayLogScan::after(applied);
    for number in number.parse::<u32>()?..u32::MAX {
        let query = format!("{show} in {}", quote(&format!("{stem}.{number:06}")));
        if let Err(error) = session.for_each_row(&query, |event| scan.push_event(event)).await {
            // Both cases have the same error code, and the server does not translate these texts.
            let message = error.downcast_ref::<ServerError>().map_or("", |error| &error.message);
            if message.contains("Could not find target log") {
                break;
            }
            // A crash can leave half an event at the end of a file.
            if !message.contains("Wrong offset or I/O error") {
                return Err(error);
            }
        }
    }
    Ok(scan)
}

pub(crate) struct ReplicationAccount {
    pub(crate) user: String,
    password: String,
}

impl Mariadb {
    /// Returns the option file for connections to the other sites.
    pub(crate) async fn read_credentials(&self) -> Result<String> {
        let credentials = self.helper.read_secret(&self.settings.credentials).await;
        credentials.context("params.credentials must name an option file in a folder of root")
    }

    pub(crate) async fn read_account(&self) -> Result<ReplicationAccount> {
        let mut print = tool_with_options("my_print_defaults", &self.read_credentials().await?)?;
        print.arg("client");
        let options = Options::parse(&run_piped(print).await?);
        let (Some(user), Some(password)) = (options.get("user"), options.get("password")) else {
            bail!("{} needs user and password in [client]", self.settings.credentials.display())
        };
        Ok(ReplicationAccount { user: user.to_owned(), password: password.to_owned() })
    }

    /// Returns the user and the password as options of `CHANGE MASTER`.
    pub(crate) async fn read_login(&self) -> Result<String> {
        let ReplicationAccount { user, password } = self.read_account().await?;
        Ok(format!("master_user = {}, master_password = {}", quote(&user), quote(&password)))
    }

    /// Applies all that the standby has received, and forgets its source.
    ///
    /// The relay log has acknowledged commits. MariaDB deletes it when replication by GTID starts,
    /// as it would after a crash. So a stopped applier is started by file and position.
    pub(crate) async fn stop_following(
        &self,
        session: &mut Session,
        monitor: Option<&StallMonitor>,
    ) -> Result<()> {
        let status = self.read_status(session).await?;
        ensure!(status.is_read_only, "it is a primary");
        session.stop_appliers(&status.foreign_connections).await?;
        if !status.was_filtered {
            status.ensure_no_errant_connection()?;
        }
        let Some(source) = &status.source else { return Ok(()) };
        // A diverged copy applies nothing below, and must stop acknowledging commits.
        if !status.was_filtered {
            ensure!(!status.has_filter, FILTER_PROBLEM);
            status.ensure_unfiltered()?;
        }
        ensure!(status.source_count == 1, "it replicates from several sources");
        let name = quote(&source.name);
        self.wait_for_applier_start(session).await?;
        session.run(&[DISABLE_SEMI_SYNC, &format!("stop slave {name} io_thread")]).await?;
        if source.is_delayed {
            // The applier starts again below, without its delay.
            session.run(&[&format!("stop slave {name} sql_thread")]).await?;
        }
        let status = self.read_status(session).await?;
        let (position, newest) = (status.position(), status.newest_position().clone());
        let source = status.source.context("somebody has removed its source")?;
        let last_offset = if position.timeline == 0 {
            0
        } else if source.is_applying && source.uses_gtid {
            source.received.offset()
        } else {
            let scan = scan_relay_log(session, &name, newest).await?;
            if let Some(first) = scan.first_unapplied
                && !source.is_applying
                && scan.last_complete_offset > position.offset
            {
                let seek = format!(
                    "change master {name} to master_use_gtid = no, master_delay = 0,
                    relay_log_file = {}, relay_log_pos = {}",
                    quote(&first.file),
                    first.byte
                );
                session.run(&[&seek]).await?;
                // Any account can have set the stopped applier's skip counter during the scan.
                session.status().await?.ensure_unfiltered()?;
                session.run(&[&format!("start slave {name} sql_thread")]).await?;
            }
            scan.last_complete_offset
        };
        let has_applied = async || {
            let status = self.read_status(session).await?;
            let is_done = status.position().offset >= last_offset;
            if let Some(monitor) = monitor {
                // A full server may have no room for the monitor's own session.
                monitor.end_blocking_clients(session).await?;
            }
            let source = status.source.context("somebody has removed its source")?;
            ensure!(
                is_done || source.is_applying,
                "it cannot apply its relay log: {}",
                source.error
            );
            Ok(is_done)
        };
        wait_until(Duration::MAX, has_applied).await?;
        session.run(&[&format!("stop slave {name}"), &format!("reset slave {name} all")]).await?;
        Ok(())
    }

    /// Returns the options of `CHANGE MASTER` for the copy at `address`.
    pub(crate) async fn read_source_options(&self, address: &str) -> Result<String> {
        let (host, port) = split_address(address)?;
        let extra = self.spec.param("master-options").map_or(String::new(), |o| format!(", {o}"));
        ensure!(
            !extra.to_ascii_lowercase().contains("master_delay"),
            "remove master_delay from params.master-options: a delayed standby cannot take over"
        );
        ensure!(
            !["server_ids", "domain_ids"].into_iter().any(|ids| extra.to_lowercase().contains(ids)),
            "remove the lists of ids from params.master-options: filters lose writes"
        );
        let login = self.read_login().await?;
        // A syntax error quotes the rest of the statement, so the password comes first.
        Ok(format!(
            "{login}, master_host = {}, master_port = {port}, master_use_gtid = slave_pos,
            master_connect_retry = 1, master_heartbeat_period = 1{extra}",
            quote(host)
        ))
    }

    /// The connection is named after the upstream copy.
    pub(crate) async fn start_following(&self, session: &mut Session, peer: &Peer) -> Result<()> {
        let source_options = self.read_source_options(&peer.address).await?;
        let status = self.read_status(session).await?;
        if status.source.as_ref().is_some_and(|source| source.name == peer.name.as_str())
            && Box::pin(self.resume_applier(&status)).await?
        {
            return Ok(());
        }
        self.stop_following(session, None).await?;
        let status = self.read_status(session).await?;
        ensure!(!status.was_filtered, SKIPPED_EVENTS_PROBLEM);
        status.ensure_no_errant_connection()?;
        for connection in &status.foreign_connections {
            session.disable_connection(connection).await?;
        }
        ensure!(!status.has_filter, FILTER_PROBLEM);
        status.ensure_unfiltered()?;
        ensure!(!status.has_errant_domain(), "it must be reseeded: it has writes of its own");
        if status.logged.0.len() > 1 {
            Box::pin(self.check_domains(&peer.address, &status.logged)).await?;
        }
        let is_log_newer = status.logged.offset() > status.applied.offset();
        let newest = if is_log_newer { "@@gtid_binlog_pos" } else { "@@gtid_slave_pos" };
        let name = quote(peer.name.as_str());
        let statements = [
            DISABLE_SEMI_SYNC,
            // This is in no file, so a restored backup acknowledges nothing (O4). In a file, it
            // would also make older servers cut their log during crash recovery.
            "set global rpl_semi_sync_slave_enabled = 1",
            "set global rpl_semi_sync_slave_kill_conn_timeout = 1",
            &format!("set @position = {newest}"),
            "set global gtid_slave_pos = @position",
            &format!("change master {name} to {source_options}"),
        ];
        session.run(&statements).await?;
        self.sync_info_files().await?;
        // The filters of a name outlive `RESET SLAVE ALL`, and show only once it is in use again.
        session.status().await?.ensure_unfiltered()?;
        session.run(&[&format!("start slave {name}")]).await?;
        // The primary can still reject the position after it has named its log.
        tokio::time::sleep(Duration::from_millis(100)).await;
        let has_outcome = async || {
            let source = session.status().await?.source;
            Ok(source.is_none_or(|source| source.is_streaming || !source.error.is_empty()))
        };
        wait_until(Duration::from_secs(2), has_outcome).await?;
        let source = session.status().await?.source.context("somebody has removed its source")?;
        let after = |prefix: &str| source.error.rsplit(prefix).next().unwrap_or_default();
        ensure!(!source.is_rejected, "it must be reseeded: {}", after("binary log: "));
        ensure!(
            source.is_streaming,
            "it receives no log from {}: {}",
            peer.name,
            after(" message: ")
        );
        Ok(())
    }

    /// Without these files, the server would not find its relay log after a power failure.
    async fn sync_info_files(&self) -> Result<()> {
        let directory = self.settings.directory.clone();
        blocking(move || {
            for entry in fs::read_dir(&directory)? {
                let path = entry?.path();
                if path.extension().is_some_and(|extension| extension == "info") {
                    fs::File::open(path)?.sync_all()?;
                }
            }
            Ok(tierce_sys::fs::sync_dir(&directory)?)
        })
        .await
    }
}
