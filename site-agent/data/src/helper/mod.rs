//! What root does for a driver. It distrusts the worker, which the store's user controls.

mod files;
mod launch;
mod processes;

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::net::UnixStream;

use anyhow::{Result, anyhow, ensure};
use serde_json::{Value, to_value};
use tierce_driver_api::Profile;
use tierce_driver_api::host::HelperRequest;
use tierce_driver_protocol::{
    Account, Action, Failure, MAX_MESSAGE_BYTES, Reply, Request, Response,
};

use self::processes::ServerMatcher;

#[derive(Clone)]
pub(crate) struct Helper {
    pub(crate) profile: Profile,
    pub(crate) account: Account,
}

impl Helper {
    pub(crate) fn new(profile: Profile) -> Result<Self> {
        Ok(Self { account: Account::resolve(&profile.user)?, profile })
    }

    /// Answers the agent directly, so that the store's user cannot forge a list of processes.
    pub(crate) fn execute(&self, request: &Request) -> Reply {
        let requested = crate::select_driver(&request.store).map(|(profile, _)| profile.directory);
        if requested.ok().as_ref() != Some(&self.profile.directory) {
            return Err(Failure::Outdated);
        }
        let matcher = ServerMatcher::new(self, &self.profile.directory);
        let result = match request.action {
            Action::ListProcesses => matcher.find_in_directory().map(Response::Processes),
            Action::Kill => self.kill_server(&matcher, request).map(|()| Response::Done),
            _ => Err(anyhow!("it is not an action of root")),
        };
        result.map_err(|error| Failure::Failed(format!("{error:#}")))
    }

    /// Patroni restarts a killed server, so the kill is a proof only if that yields a standby.
    fn kill_server(&self, matcher: &ServerMatcher<'_>, request: &Request) -> Result<()> {
        matcher.kill_all(request.deadline)?;
        if request.store.driver == "patroni" {
            let has_file = |name: &str| self.profile.directory.join(name).try_exists();
            ensure!(
                has_file("standby.signal")? || !has_file("global/pg_control")?,
                "standby.signal is missing, so Patroni may restart the server as a primary"
            );
            // A server may have started before the file appeared.
            matcher.kill_all(request.deadline)?;
        }
        Ok(())
    }

    /// Returns when the worker hangs up, or sends anything but a request.
    pub(crate) fn serve_worker(&self, stream: UnixStream) -> Option<()> {
        let (mut stream, mut known_pid) = (BufReader::new(stream), None);
        loop {
            let mut line = String::new();
            stream.by_ref().take(MAX_MESSAGE_BYTES as u64).read_line(&mut line).ok()?;
            let reply = self.answer(serde_json::from_str(&line).ok()?, &mut known_pid);
            let reply = serde_json::to_string(&reply.map_err(|error| format!("{error:#}"))).ok()?;
            stream.get_mut().write_all((reply + "\n").as_bytes()).ok()?;
        }
    }

    fn answer(&self, request: HelperRequest, known_pid: &mut Option<i32>) -> Result<Value> {
        Ok(match request {
            HelperRequest::FindServer { directory, any } => {
                ensure!(self.is_store_path(&directory), "it is not a directory of this store");
                let matcher = ServerMatcher::new(self, &directory);
                let pids = match known_pid.filter(|pid| any && matcher.matches(*pid)) {
                    Some(pid) => vec![pid],
                    None => matcher.find_all()?,
                };
                *known_pid = pids.first().copied();
                to_value(pids)?
            }
            HelperRequest::ReadSecret(path) => to_value(self.read_secret(&path))?,
            HelperRequest::ChangeFile(change) => to_value(self.change_file(&change)?)?,
            HelperRequest::CreateRuntimeDir => to_value(self.create_runtime_dir()?)?,
            HelperRequest::StartUnit => to_value(self.start_unit()?)?,
            HelperRequest::StartProgram(argv) => self.start_program(&argv).map(|()| Value::Null)?,
        })
    }
}
