//! The seccomp filter.
//!
//! This is a deny-list that returns EPERM. An allow-list would have to follow every change of the C
//! library, and its first omission would kill a voter in production. The list denies the calls that
//! let an intruder go further: starting programs, inspecting other processes, mounting, loading
//! kernel code, and changing namespaces, clocks or the machine's state.

use std::collections::BTreeMap;

use seccompiler::{BpfProgram, SeccompAction, SeccompFilter, TargetArch, apply_filter_all_threads};

use super::HardeningOutcome;

const DENIED_SYSCALLS: &[libc::c_long] = &[
    // An intruder must not start a shell or any other program.
    libc::SYS_execve,
    libc::SYS_execveat,
    // These calls expose the memory and file descriptors of other processes.
    libc::SYS_ptrace,
    libc::SYS_process_vm_readv,
    libc::SYS_process_vm_writev,
    libc::SYS_kcmp,
    libc::SYS_pidfd_getfd,
    // These calls reconfigure file systems or reach files without the usual path checks.
    libc::SYS_mount,
    libc::SYS_umount2,
    libc::SYS_pivot_root,
    libc::SYS_chroot,
    libc::SYS_fsopen,
    libc::SYS_fsconfig,
    libc::SYS_fsmount,
    libc::SYS_move_mount,
    libc::SYS_open_tree,
    libc::SYS_mount_setattr,
    libc::SYS_open_by_handle_at,
    libc::SYS_swapon,
    libc::SYS_swapoff,
    libc::SYS_quotactl,
    libc::SYS_acct,
    // These calls load code into the kernel, control it, or are common in kernel exploits.
    libc::SYS_init_module,
    libc::SYS_finit_module,
    libc::SYS_delete_module,
    libc::SYS_kexec_load,
    libc::SYS_kexec_file_load,
    libc::SYS_bpf,
    libc::SYS_perf_event_open,
    libc::SYS_userfaultfd,
    libc::SYS_io_uring_setup,
    libc::SYS_reboot,
    libc::SYS_syslog,
    // These calls reach the kernel's keyrings, or change namespaces, the host name or the execution
    // domain.
    libc::SYS_add_key,
    libc::SYS_request_key,
    libc::SYS_keyctl,
    libc::SYS_unshare,
    libc::SYS_setns,
    libc::SYS_sethostname,
    libc::SYS_setdomainname,
    libc::SYS_personality,
    // Leases and certificate checks depend on the clocks, so an intruder must not adjust them.
    libc::SYS_settimeofday,
    libc::SYS_clock_settime,
    libc::SYS_clock_adjtime,
    libc::SYS_adjtimex,
];

/// Applies to all threads. Requires `no_new_privs`.
pub(crate) fn apply_seccomp() -> HardeningOutcome {
    const STEP_NAME: &str = "seccomp";
    match compile_filter().and_then(|p| apply_filter_all_threads(&p)) {
        Ok(()) => HardeningOutcome::applied(
            STEP_NAME,
            format!("{} system calls return EPERM", DENIED_SYSCALLS.len()),
        ),
        Err(error) => HardeningOutcome::unavailable(STEP_NAME, error.to_string()),
    }
}

fn compile_filter() -> Result<BpfProgram, seccompiler::Error> {
    let arch: TargetArch = std::env::consts::ARCH.try_into()?;
    // An empty rule list matches the system call regardless of its arguments.
    let rules: BTreeMap<i64, _> = DENIED_SYSCALLS.iter().map(|&call| (call, vec![])).collect();
    let eperm = SeccompAction::Errno(libc::EPERM.unsigned_abs());
    SeccompFilter::new(rules, SeccompAction::Allow, eperm, arch)
        .and_then(TryInto::try_into)
        .map_err(Into::into)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_compiles_for_host_architecture() {
        assert!(!compile_filter().unwrap().is_empty());
    }
}
