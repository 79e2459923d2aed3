//! The Unix user of a store.

use std::ffi::{CString, OsStr};
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use nix::unistd::{Gid, Uid, User, geteuid, getgrouplist, setgid, setgroups, setuid};

#[derive(Clone, Debug)]
pub struct Account {
    pub name: String,
    pub home: PathBuf,
    pub uid: Uid,
    pub gid: Gid,
    groups: Vec<Gid>,
}

impl Account {
    /// Only root can change its user. So any other caller gets its own account.
    ///
    /// # Errors
    ///
    /// Fails if the user does not exist.
    pub fn resolve(name: &str) -> io::Result<Self> {
        let user =
            if geteuid().is_root() { User::from_name(name) } else { User::from_uid(geteuid()) };
        let missing = || io::Error::other(format!("there is no user {name}; set params.user"));
        let user = user?.ok_or_else(missing)?;
        let groups = getgrouplist(&CString::new(user.name.clone())?, user.gid)?;
        Ok(Self { name: user.name, home: user.dir, uid: user.uid, gid: user.gid, groups })
    }

    /// Makes this process the user, for good. Safe between `fork` and `exec`.
    ///
    /// # Errors
    ///
    /// Fails if the kernel refuses one of the ids.
    pub fn assume(&self) -> io::Result<()> {
        if geteuid() != self.uid {
            setgroups(&self.groups)?;
            setgid(self.gid)?;
            setuid(self.uid)?;
        }
        Ok(())
    }

    pub fn environment(&self) -> impl Iterator<Item = (&'static str, &OsStr)> {
        [("HOME", self.home.as_os_str()), ("USER", self.name.as_ref())].into_iter()
    }

    /// Makes `command` run as this user, in `/`. Its earlier `pre_exec` hooks keep their rights.
    pub fn apply_to(&self, command: &mut Command) {
        let account = self.clone();
        command.current_dir("/").envs(self.environment());
        // SAFETY: `assume` makes only system calls.
        unsafe { command.pre_exec(move || account.assume()) };
    }

    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        self.apply_to(&mut command);
        command
    }
}
