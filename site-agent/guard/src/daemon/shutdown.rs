//! Decides when the guard may exit, or execute a new program.

use tierce_containment::GuardRegistration;
use tierce_sys::program;

use super::{Daemon, GuardError};
use crate::core::{SlotPhase, Ticket};
use crate::sbd::SbdMonitor;
use crate::startup::syscall_error;
use crate::sys::boottime_now;
use crate::wire::ClientRole;

impl Daemon {
    pub(super) fn poll_exit_signal(&mut self) -> Result<bool, GuardError> {
        let mut should_exit = false;
        while let Some(info) = self.signal_fd.read_signal().map_err(syscall_error("signals"))? {
            let number = info.ssi_signo.cast_signed();
            should_exit |= number == libc::SIGTERM || number == libc::SIGINT;
            if number == libc::SIGHUP {
                self.exec_new_program();
            }
        }
        Ok(should_exit)
    }

    /// Executes the program that an upgrade has installed, which inherits the tickets (S6). This is
    /// the only place that allocates after the start.
    ///
    /// A guard with a watchdog keeps its program, because a slow start would reset the machine.
    fn exec_new_program(&mut self) {
        if !self.has_agent()
            || self.watchdog_timeout.is_some()
            || !program::is_replaced(std::process::id())
        {
            return;
        }
        let now = boottime_now();
        let can_inherit =
            self.state_machine.list_tickets(Ticket(0)).all(|(slot, lease)| match slot.phase {
                SlotPhase::Idle => true,
                // A ticket without a directory has only endpoints, which the kernel shuts.
                SlotPhase::Armed => {
                    now < lease.stop_at
                        && self
                            .state_machine
                            .ticket_dir(slot.ticket)
                            .is_none_or(GuardRegistration::exists)
                }
                _ => false,
            });
        if can_inherit {
            let error = program::exec_installed();
            self.log.warn_on_stderr(format_args!("cannot execute the new program: {error}"));
        }
    }

    fn has_agent(&self) -> bool {
        self.clients.iter().flatten().any(|client| client.role == Some(ClientRole::Agent))
    }

    /// A machine's shutdown sends one signal, and then waits long. So a guard without an agent
    /// follows a refused signal as soon as it has stopped the last ticket.
    pub(super) fn take_deferred_exit(&mut self) -> bool {
        self.is_exit_deferred = self.is_exit_deferred && !self.has_agent();
        self.is_exit_deferred
            && self.state_machine.guarded_count() == 0
            && self.state_machine.ticket_counts().reset_requested == 0
            && std::mem::take(&mut self.is_exit_deferred)
    }

    pub(super) fn try_begin_shutdown(&mut self) -> bool {
        let guarded_count = self.state_machine.guarded_count();
        if guarded_count == 0 || self.may_exit_while_guarding {
            let Some(sbd) = &self.sbd else { return true };
            let may_close = sbd.lock_policy().try_start_shutdown();
            if !may_close {
                self.log.warn(
                    "refusing to exit",
                    format_args!("end-refused: the node is in a ring that uses SBD"),
                );
            }
            return may_close;
        }
        self.is_exit_deferred = !self.has_agent();
        self.log.warn(
            "refusing to exit",
            format_args!(
                "end-refused guarded={guarded_count}: stop the agent first, or start the \
                 guard with --force"
            ),
        );
        false
    }

    /// The watchdog keeps running while a ticket is guarded, a reset is pending, or SBD is still
    /// active.
    pub(super) fn disable_watchdog_if_idle(&mut self) {
        let has_sbd_stopped = self.sbd.as_ref().is_none_or(|sbd| sbd.lock_policy().can_disarm());
        if self.state_machine.guarded_count() == 0
            && self.state_machine.ticket_counts().reset_requested == 0
            && has_sbd_stopped
        {
            self.last_resort.disable_watchdog();
            self.sbd.iter().for_each(SbdMonitor::remove_armed_marker);
        }
    }

    pub(super) fn shut_down(&mut self) {
        self.disable_watchdog_if_idle();
        let _ = std::fs::remove_file(&self.socket_path);
        self.log
            .info("exiting", format_args!("end guarded={}", self.state_machine.guarded_count()));
    }
}
