//! Hides the data directory from Patroni during a rewind, a seed, or a single-user start.
//!
//! Patroni would fill a missing directory, so a decoy takes its place. Patroni cannot start a
//! server there, and gives its leader key up. A pause would affect all members, and any of them
//! could end it.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use tierce_driver_api::helper::FileChange;
use tierce_driver_api::tools::{run, write_file};
use tierce_driver_api::{Context as _, Result, async_trait, bail, ensure};
use tierce_postgresql::control::ClusterState;
use tierce_postgresql::rejoin::{self, Supervisor};
use tierce_postgresql::server::LocalServer;

/// Only the decoy has this file.
const DECOY_NOTICE: &str = "README.tierce";
/// A start that Patroni has begun has a process after this time.
const START_DELAY: Duration = Duration::from_millis(300);

#[derive(Debug)]
pub(crate) struct DataDirectory(pub(crate) LocalServer);

impl DataDirectory {
    /// The server, with the present place of its data.
    pub(crate) fn server(&self) -> LocalServer {
        if self.is_hidden() { self.0.at(self.hidden_path()) } else { self.0.clone() }
    }

    fn is_hidden(&self) -> bool {
        self.0.home.join(DECOY_NOTICE).exists()
    }

    fn hidden_path(&self) -> PathBuf {
        self.0.beside("rejoining")
    }

    pub(crate) fn ensure_can_hide(&self) -> Result<()> {
        let LocalServer { home, user, .. } = &self.0;
        ensure!(
            rejoin::can_rename(home),
            "{user} cannot rename {}, so it cannot rejoin; if it is a mount point, use a folder \
             below it, and let that user write into its parent",
            home.display()
        );
        Ok(())
    }

    async fn hide(&self) -> Result<()> {
        FileChange::CreateDir(self.0.home.clone(), 0o700).apply()?;
        self.remove_decoy()?;
        let decoy = self.hidden_path();
        fs::create_dir(&decoy).with_context(|| decoy.display().to_string())?;
        let notice = format!("Tierce works on this directory in {}.\n", decoy.display());
        write_file(&decoy.join(DECOY_NOTICE), notice).await?;
        if let Ok(version) = fs::read(self.0.home.join("PG_VERSION")) {
            write_file(&decoy.join("PG_VERSION"), version).await?;
        }
        fs::set_permissions(&decoy, Permissions::from_mode(0o555))?;
        self.exchange()
    }

    /// Gives the data back to Patroni.
    pub(crate) async fn reveal(&self) -> Result<()> {
        let is_whole = !rejoin::is_unfinished(&self.0.home);
        ensure!(is_whole, "{} is half rewound, so it must be reseeded", self.0.home.display());
        if self.is_hidden() {
            if self.hidden_path().join("PG_VERSION").exists() {
                self.server().unblock_start().await?;
            }
            self.exchange()?;
            self.remove_decoy()?;
        }
        Ok(())
    }

    fn exchange(&self) -> Result<()> {
        let home = &self.0.home;
        renameat2(AT_FDCWD, home, AT_FDCWD, &self.hidden_path(), RenameFlags::RENAME_EXCHANGE)
            .with_context(|| format!("cannot rename {}", home.display()))?;
        Ok(tierce_sys::fs::sync_dir(&home.with_file_name("."))?)
    }

    fn remove_decoy(&self) -> Result<()> {
        let decoy = self.hidden_path();
        if decoy.join(DECOY_NOTICE).exists() {
            fs::set_permissions(&decoy, Permissions::from_mode(0o700))?;
            fs::remove_dir_all(&decoy)?;
        }
        let _ = fs::remove_dir(decoy); // an interruption may have left it empty
        Ok(())
    }
}

#[async_trait(?Send)]
impl Supervisor for DataDirectory {
    async fn halt(&self, timeout: Duration) -> Result<LocalServer> {
        self.server().stop(timeout).await?;
        if !self.is_hidden() {
            self.hide().await?;
            tokio::time::sleep(START_DELAY).await;
            self.server().stop(timeout).await?;
        }
        Ok(self.server())
    }

    /// Patroni takes a new copy for a primary that has crashed. Its crash recovery would write a
    /// checkpoint that the primary lacks, on the primary's own timeline. So a recovery begins here,
    /// and ends at its first record.
    async fn prepare_copy(&self, directory: &Path) -> Result<()> {
        let copy = self.0.at(directory);
        FileChange::Remove(directory.join("standby.signal")).apply()?;
        fs::write(directory.join("recovery.signal"), "")?;
        let mut recovery = copy.command("postgres");
        recovery.args(["--single", "-D"]).arg(directory);
        recovery.args(["--config_file=/dev/null", "--restore_command=false", "--hot_standby=off"]);
        recovery.args(["--recovery_target_lsn=0/1", "--recovery_target_action=shutdown"]);
        let result = run(recovery.args(["--recovery_init_sync_method=syncfs", "template1"])).await;
        fs::remove_file(directory.join("recovery.signal"))?;
        if copy.control_data().await?.state != ClusterState::InArchiveRecovery {
            result?;
            bail!("the new copy has not begun its recovery");
        }
        Ok(())
    }
}
