//! Sets up each site's data store, which is either the built-in one or PostgreSQL. Renders the
//! `[ticket.data]` section of agent.toml for it, and connects to it to write and read records.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use tierce_output::lab_run::DataStore;
use tierce_ticket::timing::Profile;

use super::cluster::{DemoError, SITES, error_context, toml_quote};
use super::limits::{CLIENT_REQUEST_INTERVAL, DAEMON_REQUEST_TIMEOUT, MAX_CEILING_RAISE_DELAY};
use super::postgresql::{self, PostgresqlServers};
use crate::store::{DRIVER_NAME, RECORD_BYTES, StoreClient};

/// A call blocks until the store has acknowledged the record.
pub(super) type RecordWriter = Box<dyn FnMut(u64) -> io::Result<()>>;

/// How to connect to the store of one site.
#[derive(Clone, Debug)]
pub(super) struct StoreEndpoint {
    pub(super) address: SocketAddr,
    /// `None` for the built-in store.
    pub(super) postgresql_dir: Option<PathBuf>,
}

impl StoreEndpoint {
    pub(super) fn open_writer(&self) -> io::Result<RecordWriter> {
        if let Some(dir) = &self.postgresql_dir {
            return postgresql::open_writer(dir, self.address);
        }
        let mut connection = StoreClient::connect(self.address, DAEMON_REQUEST_TIMEOUT)?;
        Ok(Box::new(move |number| connection.put(number)))
    }

    pub(super) fn read_records(&self) -> io::Result<BTreeSet<u64>> {
        match &self.postgresql_dir {
            Some(dir) => postgresql::read_records(dir, self.address),
            None => StoreClient::connect(self.address, DAEMON_REQUEST_TIMEOUT)?.read_records(),
        }
    }
}

pub(super) struct SiteStores {
    dir: PathBuf,
    postgresql: Option<PostgresqlServers>,
    pub(super) listen_addrs: [SocketAddr; 2],
    /// The number of acknowledged writes that a failover may lose. With 0, commits wait for the
    /// standby.
    pub(super) max_lost_records: u64,
}

impl SiteStores {
    /// Prepares the stores in the demo's directory. The agents start them.
    pub(super) fn create(
        store: DataStore,
        profile: Profile,
        dir: &Path,
    ) -> Result<Self, DemoError> {
        let data_dir = dir.join("data");
        std::fs::create_dir(&data_dir)
            .map_err(error_context("cannot create the data directory"))?;
        let listen_addrs =
            find_free_addrs().map_err(error_context("cannot find free ports on 127.0.0.1"))?;
        if store == DataStore::Postgresql {
            let postgresql = Some(PostgresqlServers::create(&data_dir, listen_addrs)?);
            return Ok(Self { dir: data_dir, postgresql, listen_addrs, max_lost_records: 0 });
        }
        std::env::current_exe()
            .and_then(|program| std::os::unix::fs::symlink(program, data_dir.join(DRIVER_NAME)))
            .map_err(error_context("cannot link the data driver"))?;
        // Writes block at the store's ceiling, which cannot be raised while the ledger elects a
        // leader. The agent keeps the ceiling half of `max-loss` ahead, so `max-loss` must be twice
        // the number of writes during an election.
        let headroom = (profile.timing().promise + MAX_CEILING_RAISE_DELAY)
            .div_duration_f64(CLIENT_REQUEST_INTERVAL);
        Ok(Self {
            dir: data_dir,
            postgresql: None,
            listen_addrs,
            max_lost_records: 2 * headroom.round() as u64,
        })
    }

    pub(super) fn endpoint(&self, site: usize) -> StoreEndpoint {
        let postgresql = self.postgresql.as_ref().map(|_| self.dir.clone());
        StoreEndpoint { address: self.listen_addrs[site], postgresql_dir: postgresql }
    }

    /// Renders `[ticket.data]` for `site`, which reaches the other copy at `peer`.
    pub(super) fn render_ticket_data_config(&self, site: usize, peer: SocketAddr) -> String {
        let (driver, params, address) = if let Some(postgresql) = &self.postgresql {
            (
                "postgresql".into(),
                postgresql.driver_params(site),
                postgresql.connection_string(peer),
            )
        } else {
            let file = toml_quote(&self.dir.join(format!("{}.records", SITES[site])));
            let params =
                format!("user = \"root\", file = {file}, listen = \"{}\"", self.listen_addrs[site]);
            (self.dir.join(DRIVER_NAME), params, peer.to_string())
        };
        let bytes = self.max_lost_records * RECORD_BYTES;
        let max_loss = if bytes == 0 { "0".to_owned() } else { format!("{bytes}B") };
        format!(
            "\n[ticket.data]\ndriver = {}\nmax-loss = \"{max_loss}\"\nrejoin = \"rewind\"\n\
             params = {{ {params} }}\nsites = {{ {} = {} }}\n",
            toml_quote(&driver),
            SITES[1 - site],
            toml::Value::from(address),
        )
    }

    pub(super) fn describe_loss_bound(&self) -> String {
        match self.max_lost_records {
            0 => "Each write waits for the other site, so a failover must lose none.".to_owned(),
            n => format!(
                "The sites copy writes in the background, so a failover may lose up to {n}."
            ),
        }
    }
}

fn find_free_addrs() -> io::Result<[SocketAddr; 2]> {
    let bind = || std::net::TcpListener::bind("127.0.0.1:0");
    let (paris, rome) = (bind()?, bind()?);
    Ok([paris.local_addr()?, rome.local_addr()?])
}
