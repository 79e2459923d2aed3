//! The one way out: programs that are run, datagrams that are sent.
//!
//! Everything that this crate does to the outside goes through a [`World`]. It can be the real one,
//! the real one with a recorder beside it, or a [`Cassette`] that is played. So what a device did
//! once in somebody's rack is a test for ever, and the same device can be made to fail in ways
//! ([`Fault`]) that nobody would do to a rack.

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

/// What is asked, as it stands on a cassette: without secrets, addresses and numbers that differ
/// each time.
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
