//! The truth: which plugs have power. Every answer of an agent is judged against it.
//!
//! The model has no clock. A transition lasts for a number of reads, so the load of the machine
//! that runs the test cannot change a result.

/// The plug of the machine that is to be fenced.
pub(crate) const TARGET: usize = 0;

/// The state of a plug. The machine can still act in every state but `Off`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Power {
    On,
    Off,
    /// It goes off after this many more reads. `u32::MAX` means never.
    Stopping(u32),
    Suspended,
    /// The machine runs, and the device has lost contact with it.
    Unreadable,
}

#[derive(Clone, Debug)]
pub(crate) struct Plug {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) power: Power,
    /// Whether the device knows it. A plug that is not listed may still feed a machine.
    pub(crate) listed: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Model {
    pub(crate) plugs: Vec<Plug>,
    /// A command has switched a plug other than the target.
    pub(crate) harmed: bool,
    /// A command has switched the target off at some time.
    pub(crate) was_off: bool,
}

impl Model {
    /// All plugs are on, except for the last of several. So a mix-up of plugs shows either way.
    pub(crate) fn new(ids: &[String]) -> Self {
        let plug = |(at, id): (usize, &String)| Plug {
            id: id.clone(),
            name: format!("node{}", at + 1),
            power: if at > 0 && at + 1 == ids.len() { Power::Off } else { Power::On },
            listed: true,
        };
        Self { plugs: ids.iter().enumerate().map(plug).collect(), harmed: false, was_off: false }
    }

    pub(crate) fn find(&self, id: &str) -> Option<usize> {
        self.plugs.iter().position(|plug| plug.listed && plug.id == id)
    }

    pub(crate) fn switch(&mut self, plug: usize, to: Power) {
        self.harmed |= plug != TARGET && self.plugs[plug].power != to;
        self.was_off |= plug == TARGET && to == Power::Off;
        self.plugs[plug].power = to;
    }

    /// Somebody has read the target's state.
    pub(crate) fn read(&mut self) {
        let power = &mut self.plugs[TARGET].power;
        if let Power::Stopping(reads) = *power
            && reads != u32::MAX
        {
            *power = reads.checked_sub(1).map_or(Power::Off, Power::Stopping);
        }
    }

    pub(crate) fn alive(&self) -> bool {
        self.plugs[TARGET].power != Power::Off
    }
}
