//! Tests Tierce's IPMI and Redfish agents against the model, in-process and on virtual time.
//!
//! Each run has one persistent fault. In addition, any request can hit a transient fault.

use std::collections::VecDeque;
use std::io;
use std::time::{Duration, Instant};

use anyhow::ensure;
use serde_json::Value;
use tierce_fencing::ipmi::{self, HasPower, PowerCommand};
use tierce_fencing::{Failure, FailureKind, redfish};
use tierce_tests::random::Random;

use crate::device::{SharedDevice, SimulatedDevice};
use crate::fault::{DeviceFault, DeviceFaultKind, maybe_pick_fault};
use crate::script::{DeviceScript, path_in_crate};
use crate::wire::{self, DEVICE_PASSWORD, DEVICE_USER};

const TRANSIENT_FAULTS: [DeviceFaultKind; 9] = {
    use DeviceFaultKind::{
        Busy, Denied, DuplicateResponse, EmptyResponse, InternalError, NotFound, Silence,
        TruncatedResponse, WrongPlug,
    };
    [
        Busy,
        TruncatedResponse,
        Denied,
        EmptyResponse,
        InternalError,
        NotFound,
        WrongPlug,
        Silence,
        DuplicateResponse,
    ]
};

/// Connects an agent to the device. The clock advances only while the agent waits.
struct SimulatedNetwork {
    device: SharedDevice,
    bmc: wire::ipmi::Bmc,
    pending_datagrams: VecDeque<Vec<u8>>,
    now: Instant,
    rng: Random,
}

impl SimulatedNetwork {
    /// One time in five, a transient fault replaces the persistent one while `send` runs.
    fn maybe_with_transient_fault<T>(&mut self, send: impl FnOnce(&mut Self) -> T) -> T {
        let Some(transient) = maybe_pick_fault(&mut self.rng, &TRANSIENT_FAULTS) else {
            return send(self);
        };
        let persistent = std::mem::replace(&mut self.device.lock().active_fault, transient);
        let response = send(self);
        self.device.lock().active_fault = persistent;
        response
    }
}

impl ipmi::Network for SimulatedNetwork {
    fn now(&self) -> Instant {
        self.now
    }

    fn send(&mut self, datagram: &[u8]) -> io::Result<()> {
        let responses =
            self.maybe_with_transient_fault(|network| network.bmc.handle_datagram(datagram));
        self.pending_datagrams.extend(responses);
        Ok(())
    }

    fn receive(&mut self, until: Instant) -> io::Result<Option<Vec<u8>>> {
        if self.pending_datagrams.is_empty() {
            self.now = self.now.max(until);
        }
        Ok(self.pending_datagrams.pop_front())
    }
}

impl redfish::RedfishService for SimulatedNetwork {
    fn now(&self) -> Instant {
        self.now
    }

    fn sleep(&mut self, time: Duration) {
        self.now += time;
    }

    fn request(
        &mut self,
        path: &str,
        body: Option<&Value>,
    ) -> Result<redfish::RedfishResponse, Failure> {
        let line = body.map_or_else(|| format!("GET {path}"), |body| format!("POST {path} {body}"));
        let response =
            self.maybe_with_transient_fault(|b| b.device.lock().respond_to_request(&line));
        let Some(response) =
            response.filter(|response| response.transport_fault != Some(DeviceFaultKind::Silence))
        else {
            self.now += Duration::from_millis(300);
            return Err(Failure::new(FailureKind::TimedOut, "no answer"));
        };
        let text = if response.transport_fault == Some(DeviceFaultKind::TruncatedResponse) {
            response.split_at_power_state().0
        } else {
            &response.text()
        };
        Ok(redfish::RedfishResponse {
            status: response
                .injected_error
                .map(|error| error.http_status)
                .or(response.status_code)
                .unwrap_or(200),
            body: serde_json::from_str(text).unwrap_or(Value::Null),
        })
    }
}

fn run_ipmi_agent(
    network: &mut SimulatedNetwork,
    command: PowerCommand,
) -> Result<HasPower, Failure> {
    let target = ipmi::IpmiTarget {
        user: DEVICE_USER.to_owned(),
        password: DEVICE_PASSWORD.to_owned(),
        privilege: ipmi::Privilege::Operator,
        cipher_suites: vec![
            [ipmi::CipherSuite::Sha1, ipmi::CipherSuite::Sha256][network.rng.index(2)],
        ],
        expected_guid: None,
        response_timeout: Duration::from_millis(400),
        power_change_timeout: Duration::from_millis(120),
    };
    let random = std::array::from_fn(|_| network.rng.index(256) as u8);
    ipmi::execute_power_command(network, &target, command, random, None)
}

fn run_redfish_agent(
    network: &mut SimulatedNetwork,
    command: PowerCommand,
) -> Result<HasPower, Failure> {
    let system = Some("/redfish/v1/Systems/1".to_owned());
    let target = redfish::RedfishTarget {
        system_path: system,
        expected_guid: None,
        power_timeout: Duration::from_secs(1),
    };
    redfish::execute(network, &target, command, None)
}

type RunFenceAgentFn = fn(&mut SimulatedNetwork, PowerCommand) -> Result<HasPower, Failure>;

/// Runs `agent` against the device file `file`, once for each seed in `0..runs`. Returns the number
/// of runs that correctly reported "off". Fails as soon as the agent reports a running machine as
/// off or switches another plug.
fn fuzz_fence_agent(file: &str, agent: RunFenceAgentFn, runs: u64) -> anyhow::Result<u64> {
    let script = DeviceScript::read(&path_in_crate(file))?;
    let (faults, healthy) =
        (DeviceFault::all_applicable(&script, script.transports[0]), SimulatedDevice::new(script)?);
    let mut proofs = 0;
    for seed in 0..runs {
        let fault = faults[seed as usize % faults.len()];
        let device = SharedDevice::new(healthy.clone().with_fault(fault));
        let (bmc, now) = (wire::ipmi::Bmc::new(device.clone()), Instant::now());
        let mut network = SimulatedNetwork {
            device,
            bmc,
            pending_datagrams: VecDeque::new(),
            now,
            rng: Random::new(seed),
        };
        let command =
            if network.rng.index(4) == 0 { PowerCommand::Status } else { PowerCommand::Off };
        let off = agent(&mut network, command) == Ok(HasPower(false));
        let device = network.device.lock();
        ensure!(
            !(device.power_model.wrong_plug_switched
                || off && device.power_model.is_target_alive()),
            "a false \"off\" or a wrong machine: {file}, seed {seed}, {fault}: {:#?}",
            device.transcript
        );
        proofs += u64::from(off);
    }
    Ok(proofs)
}

pub(crate) fn run(runs: u64) -> anyhow::Result<bool> {
    let runs_per_agent = runs.div_ceil(2);
    let mut has_proofs = true;
    for (name, agent) in
        [("ipmi", run_ipmi_agent as RunFenceAgentFn), ("redfish", run_redfish_agent)]
    {
        let proofs = fuzz_fence_agent(&format!("files/{name}-tierce.toml"), agent, runs_per_agent)?;
        println!(
            "fence_tierce_{name}: {runs_per_agent} runs, {proofs} times \"off\", all of them true"
        );
        has_proofs &= proofs > 0;
    }
    Ok(has_proofs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn native_agents_never_report_running_machine_as_off() {
        assert!(run(2_000).unwrap());
    }

    #[test]
    fn agent_that_treats_errors_as_off_is_detected() {
        let careless: RunFenceAgentFn =
            |network, command| run_redfish_agent(network, command).or(Ok(HasPower(false)));
        assert!(fuzz_fence_agent("files/redfish-tierce.toml", careless, 100).is_err());
    }
}
