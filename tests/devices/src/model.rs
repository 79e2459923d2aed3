//! The true power state of each plug, against which every result of an agent is checked.
//!
//! The model has no clock. A transition lasts for a number of reads, so the load of the machine
//! that runs the test cannot change a result.

/// The plug of the machine that is to be fenced.
pub(crate) const TARGET_PLUG_INDEX: usize = 0;

/// The true power state of a plug. In every state but `Off` the machine may still run code, so it
/// does not count as fenced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PlugPower {
    On,
    Off,
    /// The machine is shutting down. `Stopping(n)` becomes `Off` after its state has been read `n +
    /// 1` times, or never if `n` is `u32::MAX`.
    Stopping(u32),
    Suspended,
    /// The machine runs, and the device has lost contact with it.
    Unreadable,
}

#[derive(Clone, Debug)]
pub(crate) struct Plug {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) power: PlugPower,
    /// A plug that the device does not list may still power a machine.
    pub(crate) is_listed: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct PowerModel {
    pub(crate) plugs: Vec<Plug>,
    pub(crate) wrong_plug_switched: bool,
    /// Stays set after the target is switched on again, as in a reboot.
    pub(crate) target_was_switched_off: bool,
}

impl PowerModel {
    /// All plugs start on, except that the last one is off if there are several. An agent that
    /// confuses two plugs is then caught either switching a running machine or reporting a false
    /// "off".
    pub(crate) fn new(ids: &[String]) -> Self {
        let plug = |(index, id): (usize, &String)| Plug {
            id: id.clone(),
            name: format!("node{}", index + 1),
            power: if index > 0 && index + 1 == ids.len() { PlugPower::Off } else { PlugPower::On },
            is_listed: true,
        };
        Self {
            plugs: ids.iter().enumerate().map(plug).collect(),
            wrong_plug_switched: false,
            target_was_switched_off: false,
        }
    }

    pub(crate) fn find_listed_plug(&self, id: &str) -> Option<usize> {
        self.plugs.iter().position(|plug| plug.is_listed && plug.id == id)
    }

    pub(crate) fn set_power(&mut self, plug: usize, to: PlugPower) {
        self.wrong_plug_switched |= plug != TARGET_PLUG_INDEX && self.plugs[plug].power != to;
        self.target_was_switched_off |= plug == TARGET_PLUG_INDEX && to == PlugPower::Off;
        self.plugs[plug].power = to;
    }

    /// Counts one read of the target's state, which advances a `Stopping` transition.
    pub(crate) fn record_power_state_read(&mut self) {
        let power = &mut self.plugs[TARGET_PLUG_INDEX].power;
        if let PlugPower::Stopping(reads) = *power
            && reads != u32::MAX
        {
            *power = reads.checked_sub(1).map_or(PlugPower::Off, PlugPower::Stopping);
        }
    }

    pub(crate) fn is_target_alive(&self) -> bool {
        self.plugs[TARGET_PLUG_INDEX].power != PlugPower::Off
    }
}
