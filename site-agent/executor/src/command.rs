//! The program and the environment of an action.
//!
//! The environment is built from scratch. So an agent behaves the same whether an init system, a
//! shell or a test started our process. The names are those of the OCF resource agent API.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use nix::fcntl::{OFlag, open};
use nix::libc;
use nix::sched::{CloneFlags, setns};
use nix::sys::stat::{Mode, umask};
use nix::unistd::{setsid, write};
use tierce_containment::{Entrance, Registration, Registry};
use tierce_enforcement::lease::permits_start;
use tierce_sys::clock::boottime;

use crate::containment::is_self_protected;
use crate::membership::Membership;
use crate::outcome::{Outcome, Status};
use crate::settings::Settings;
use crate::spec::{Action, Class, Context, ResourceSpec};
use crate::tag::Tag;

/// The `errno` of a launch after the lease. No `exec` fails with it.
pub(crate) const LEASE_EXPIRED: i32 = libc::ETIME;

/// How an exit code is read.
pub(crate) type ReadCode = fn(i32) -> Status;

/// The program for an action, or the outcome when there is none.
pub(crate) fn build(
    settings: &Settings,
    spec: &ResourceSpec,
    action: Action,
    context: &Context,
    cgroup: Option<Entrance>,
) -> Result<(Command, ReadCode), Box<Outcome>> {
    let (mut command, read) = match &spec.agent.class {
        Class::Ocf { provider } => ocf(settings, spec, provider, action, context),
        Class::Lsb | Class::Service | Class::Systemd => init_script(settings, spec, action)?,
    };
    command.envs(&context.env);
    let tag = context.env.get("TIERCE_TICKET").map(|ticket| settings.tag(ticket));
    let tag = tag.filter(|_| cgroup.is_none() || spec.contained != Some(true));
    separate(&mut command, settings, cgroup, tag).map_err(|e| Box::new(no_netns(settings, &e)))?;
    if !is_self_protected(&spec.agent) {
        reset_attributes(&mut command, action);
    }
    let membership = Membership::new(settings, spec);
    if matches!(action, Action::Start | Action::Promote | Action::MigrateFrom)
        && membership.is_eligible()
        && !context.by_hand
    {
        require_leases(&mut command, membership.registry, &context.tickets);
    }
    Ok((command, read))
}

/// The child checks the leases (C6), because this process can freeze at any time before the fork.
/// By then the child has its cgroup or its tag, so a later stop finds it.
fn require_leases(command: &mut Command, registry: Registry, tickets: &[String]) {
    let mut tickets: Vec<_> = tickets.iter().map(|name| registry.ticket(name)).collect();
    tickets.retain(|ticket| ticket.lease().is_some() || Registration::exists(*ticket));
    // SAFETY: the reads of the leases and of the clock neither allocate nor take locks.
    unsafe {
        command.pre_exec(move || {
            let is_valid = tickets.iter().all(|ticket| permits_start(ticket.lease(), boottime()));
            is_valid.then_some(()).ok_or(std::io::Error::from_raw_os_error(LEASE_EXPIRED))
        });
    }
}

fn ocf(
    settings: &Settings,
    spec: &ResourceSpec,
    provider: &str,
    action: Action,
    context: &Context,
) -> (Command, ReadCode) {
    let path = settings.ocf_root.join("resource.d").join(provider);
    let mut command = Command::new(path.join(&spec.agent.agent_type));
    command.arg(action.word());
    clean(&mut command, settings);
    ocf_environment(&mut command, settings, spec, provider, action, context);
    (command, Status::from_ocf)
}

/// On Debian, the script may hand over to systemd. That is fine: the service then runs in its own
/// unit.
fn init_script(
    settings: &Settings,
    spec: &ResourceSpec,
    action: Action,
) -> Result<(Command, ReadCode), Box<Outcome>> {
    let (word, read): (_, ReadCode) = match action {
        Action::Start | Action::Stop => (action.word(), Status::from_lsb_action),
        Action::Monitor => ("status", Status::from_lsb_status),
        _ => {
            let reason = format!("init scripts have no {action}");
            return Err(Box::new(Outcome::told(Status::Unimplemented, reason)));
        }
    };
    let mut command = Command::new(settings.lsb_dir.join(&spec.agent.agent_type));
    command.arg(word);
    clean(&mut command, settings);
    Ok((command, read))
}

/// Some agents run parts of themselves with this shell, and need more than POSIX `sh` offers.
fn shell() -> &'static str {
    if Path::new("/bin/bash").exists() { "/bin/bash" } else { "/bin/sh" }
}

fn clean(command: &mut Command, settings: &Settings) {
    command
        .env_clear()
        .env("PATH", &settings.path)
        .env("LC_ALL", "C")
        .env("HOME", "/root")
        .env("SHELL", shell())
        .current_dir("/");
}

fn ocf_environment(
    command: &mut Command,
    settings: &Settings,
    spec: &ResourceSpec,
    provider: &str,
    action: Action,
    context: &Context,
) {
    let timeout = context.timeout.unwrap_or_else(|| spec.timeout(action));
    let recurring = action == Action::Monitor && !context.probe;
    let interval = if recurring { spec.monitor_interval.as_millis() } else { 0 };
    command
        .env("OCF_ROOT", &settings.ocf_root)
        .env("OCF_RA_VERSION_MAJOR", "1")
        .env("OCF_RA_VERSION_MINOR", "1")
        .env("OCF_RESOURCE_INSTANCE", &spec.id)
        .env("OCF_RESOURCE_TYPE", &spec.agent.agent_type)
        .env("OCF_RESOURCE_PROVIDER", provider)
        .env("OCF_CHECK_LEVEL", context.check_level.unwrap_or(0).to_string())
        .env("HA_RSCTMP", &settings.rsctmp)
        .env("OCF_RESKEY_CRM_meta_name", action.word())
        .env("OCF_RESKEY_CRM_meta_timeout", timeout.as_millis().to_string())
        .env("OCF_RESKEY_CRM_meta_interval", interval.to_string())
        .env("OCF_RESKEY_CRM_meta_on_node", &settings.node);
    for (name, value) in &spec.params {
        command.env(format!("OCF_RESKEY_{name}"), value);
    }
}

/// Keeps our umask, priority and protection from the OOM killer away from services. Stops and
/// monitors keep the last two, because they must work on an overloaded machine.
pub(crate) fn reset_attributes(command: &mut Command, action: Action) {
    // SAFETY: runs in the child between fork and exec; all calls are plain system calls that
    // neither allocate nor take locks.
    unsafe {
        command.pre_exec(move || {
            umask(Mode::S_IWGRP | Mode::S_IWOTH);
            if action.may_leave_daemon() {
                // Either call fails only if it would be a gain for a process without privileges.
                libc::setpriority(libc::PRIO_PROCESS, 0, 0);
                let score = open(c"/proc/self/oom_score_adj", OFlag::O_WRONLY, Mode::empty());
                let _ = score.and_then(|score| write(score, b"0"));
            }
            Ok(())
        });
    }
}

/// Gives the action its cgroup, its tag, its network namespace and a session of its own.
/// The session lets one signal reach all its processes.
fn separate(
    command: &mut Command,
    settings: &Settings,
    cgroup: Option<Entrance>,
    tag: Option<Tag>,
) -> std::io::Result<()> {
    let netns = settings.enter_netns.as_ref().map(std::fs::File::open).transpose()?;
    // SAFETY: runs in the child between fork and exec; all calls are plain system calls that
    // neither allocate nor take locks, and the file is owned by the closure.
    unsafe {
        command.pre_exec(move || {
            if let Some(netns) = &netns {
                setns(netns, CloneFlags::CLONE_NEWNET)?;
            }
            setsid()?;
            cgroup.iter().try_for_each(Entrance::enter)?;
            tag.into_iter().for_each(Tag::set);
            Ok(())
        });
    }
    Ok(())
}

fn no_netns(settings: &Settings, error: &std::io::Error) -> Outcome {
    let path = settings.enter_netns.clone().unwrap_or_default();
    let reason = format!("cannot open network namespace {}: {error}", path.display());
    Outcome::told(Status::Error, reason)
}
