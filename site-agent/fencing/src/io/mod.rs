//! All I/O of this crate: running programs and sending datagrams.
//!
//! It all goes through a [`World`]. That is the real world, the real world with a recorder, or a
//! [`Cassette`] that is replayed. So a recording of a real device becomes a permanent test. A test
//! can also add faults ([`Fault`]) that nobody would cause in a real rack.

pub(crate) mod cassette;
pub(crate) mod process;

use std::time::Instant;

pub use cassette::{Cassette, CassetteError, Fault, Player, Recorder};
use process::{Call, End, Ran};

/// Where orders go.
#[derive(Clone, Debug, Default)]
pub enum World {
    /// To real devices.
    #[default]
    Live,
    /// To real devices, and what they answer is kept.
    Recorded(Recorder),
    /// To a recording.
    Played(Player),
}

/// A request as a cassette stores it: without secrets, addresses, or numbers that differ each time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Asked {
    pub(crate) line: String,
    /// It may change what later questions are answered.
    pub(crate) switches: bool,
}

impl World {
    /// Runs a program to its end, or to the time limit, or until told to stop.
    pub(crate) async fn run(
        &self,
        asked: &Asked,
        call: Call,
        until: Instant,
        stop: impl Future<Output = ()>,
    ) -> Ran {
        match self {
            Self::Live => process::run(call, until, stop).await,
            Self::Recorded(recorder) => {
                let begun = Instant::now();
                let secrets = call.secrets.clone();
                let ran = process::run(call, until, stop).await;
                // Who was interrupted has not answered.
                if ran.end != End::Stopped {
                    recorder.note(asked, begun.elapsed(), ran.on_cassette(&secrets));
                }
                ran
            }
            Self::Played(player) => player.run(asked, until, stop).await,
        }
    }
}
