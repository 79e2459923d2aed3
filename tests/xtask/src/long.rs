//! The long run. It consists of pieces, and remembers which of them have passed.

use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result};

use crate::context::{Context, Lane, Settings};
use crate::parts::{self, FOR_MACHINES, FOR_PROGRAMS, FOR_TESTS};
use crate::process::{command, query};
use crate::runner::{self, Action, Part, Runner};
use crate::setup::{APT, DEB, PROGRAMS};
use crate::{commands, nextest};

#[derive(Debug, clap::Args)]
#[command(after_help = format!("Pieces:\n{}", runner::list(PIECES.iter())))]
pub(crate) struct Options {
    /// Runs only these pieces, even if they have passed.
    pieces: Vec<String>,
    /// The seed of the random pieces. The default follows from the source code.
    #[arg(long)]
    seed: Option<u32>,
    /// Shows which pieces have passed, and runs nothing.
    #[arg(long)]
    list: bool,
}

pub(crate) const PIECES: &[Part] = &[
    root_piece("long-day", "plays ordinary events in a random order", |cx| {
        parts::machines(cx, &["day", "--seed", &cx.settings.seed.to_string()])
    })
    .after(FOR_MACHINES),
    root_piece("kinds-faults", "tests each kind of service under each fault", |cx| {
        parts::machines(cx, &["pages", "kinds-faults"])
    })
    .after(FOR_MACHINES),
    root_piece("unit-lifecycle", "tests units during upgrades, slow jobs and shutdowns", |cx| {
        parts::machines(cx, &["pages", "unit-lifecycle", "unit-nodes", "unit-standby"])
    })
    .after(FOR_MACHINES),
    root_piece(
        "kinds-clusters",
        "moves and cuts each kind at sites of nodes and of Pacemaker",
        |cx| {
            let image = "machines/cluster-image";
            let packages =
                ["pacemaker", "pacemaker-cli-utils", "podman", "crun", "libpam-systemd", "socat"];
            cx.run(command("tests/machines/image.sh").arg(cx.target(image)).args(packages))?;
            parts::machines_with_image(cx, image, &["pages", cx.name])
        },
    )
    .after(&[&APT, &DEB]),
    guest_page("unit-sessions", "tests units that leave a login session"),
    root_piece("store", "freezes Tierce beside a database under systemd", |cx| {
        parts::machines(cx, &["pages", "store", "node-muting"])
    })
    .after(FOR_MACHINES),
    guest_page("guests-kinds", "tests uncontained resources under each fault"),
    guest_page("guests-limits", "tests a lack of memory, and stops that hang"),
    test_piece("guests-resets", "tests watchdogs, SBD and crash dumps", |cx| {
        guests(cx, "not package(tierce-rig)")
    }),
    test_piece("guests-boot", "tests the early start", |cx| {
        guests(cx, "package(tierce-rig) and not test(through_power_cuts)")
    }),
    test_piece("guests-power", "cuts the power of two guests with one root", |cx| {
        guests(cx, "package(tierce-rig) and test(through_power_cuts)")
    }),
    test_piece("variants", "runs the slow variants of Rust tests", |cx| {
        let mut tests = nextest::release(cx, "--profile ci --run-ignored only");
        nextest::run(cx, tests.args(["-E", "test(/^data::|a_pair_of_/)"]), &[])
    }),
    root_piece("rig-faults", "injects random faults", |cx| {
        seeded(cx, "tierce-nemesis --minutes 30 --fired 5 --seed")
    }),
    root_piece("rig-pairs", "injects all pairs of faults", |cx| {
        seeded(cx, "tierce-nemesis --minutes 30 --pairs --seed")
    }),
    root_piece("rig-sites", "injects faults into sites of three nodes", |cx| {
        seeded(cx, "tierce-nemesis --minutes 20 --sites --database --seed")
    }),
    root_piece("devices-all", "runs each fence agent against each fault", |cx| {
        cx.run_programs(&["tierce-devices"])
    }),
    root_piece("devices-random", "runs fence agents against random faults", |cx| {
        seeded(cx, "tierce-devices random --count 1000 --from")
    }),
    piece("plans", "compares more plans with Pacemaker's", |cx| {
        let common = format!("--seed {} --bar", cx.settings.seed);
        let events = format!("--source events --cases 100 {common} 99.5");
        parts::compare_plans(cx, &[&format!("--cases 5000 {common} 99"), &events])
    }),
    piece("sim-faults", "simulates random faults", |cx| {
        seeded(cx, "tierce-sim --hours 0.5 --faults 160 --from")
    }),
    piece("sim-liar", "simulates a member that lies", |cx| {
        seeded(cx, "tierce-sim --hours 0.25 --faults 60 --liar --from")
    }),
    piece("model-small", "explores all small scopes completely", |cx| {
        cx.run_programs(&["tierce-model"])
    }),
    model_piece("model-lapse"),
    model_piece("model-restart"),
    model_piece("model-forced-revoke"),
    model_piece("model-planned-move"),
    model_piece("model-voters"),
    model_piece("model-lapse-on-ledger"),
    model_piece("model-ledger-votes"),
];

const fn piece(name: &'static str, about: &'static str, action: Action) -> Part {
    Part::new(name, about, action).after(&[&PROGRAMS]).with_time_limit(Duration::from_mins(40))
}

const fn root_piece(name: &'static str, about: &'static str, action: Action) -> Part {
    piece(name, about, action).after(FOR_PROGRAMS).with_root()
}

const fn test_piece(name: &'static str, about: &'static str, action: Action) -> Part {
    root_piece(name, about, action).after(FOR_TESTS)
}

/// Follows the scenario `name`, in which one site is a guest.
const fn guest_page(name: &'static str, about: &'static str) -> Part {
    root_piece(name, about, |cx| {
        let image = "machines/guest-image";
        let folders = [cx.target(image), cx.target("peers/guest")];
        cx.run(command("tests/machines/guest-image.sh").args(folders))?;
        parts::machines_with_image(cx, image, &["pages", cx.name])
    })
    .after(&[&APT, &DEB])
}

const fn model_piece(name: &'static str) -> Part {
    piece(name, "explores 100 million states of this large scope", |cx| {
        let scope = cx.name.trim_start_matches("model-");
        cx.run(cx.program("tierce-model --large --states 100000000 --scope").arg(scope))
    })
}

/// Runs a program whose last argument is the seed.
fn seeded(cx: &Context<'_>, line: &str) -> Result<()> {
    cx.run(cx.program(line).arg(cx.settings.seed.to_string()))
}

fn guests(cx: &Context<'_>, filterset: &str) -> Result<()> {
    let mut tests = commands::guests(cx, filterset)?;
    tests.env("TIERCE_SEED", cx.settings.seed.to_string()).env("TIERCE_CUTS", "10");
    nextest::run(cx, &mut tests, &[])
}

pub(crate) fn run(mut settings: Settings, options: &Options) -> Result<ExitCode> {
    let source = source_digest().context("git cannot identify the source code")?;
    let seed = options.seed.unwrap_or(source);
    settings.seed = seed;
    settings.logs = settings.target.join(format!("long/{source:08x}-{seed}"));
    if options.list {
        for piece in PIECES {
            let state = if marker(&settings, piece).exists() { "passed" } else { "pending" };
            println!("{:<22} {state}", piece.name);
        }
        return Ok(ExitCode::SUCCESS);
    }
    let find = |name: &String| {
        // The summary suggests failed prerequisites too.
        let piece = PIECES.iter().chain(parts::all()).find(|piece| piece.name == name);
        piece.with_context(|| format!("there is no piece {name}; next: tests/run long --help"))
    };
    let named = options.pieces.iter().map(find).collect::<Result<Vec<_>>>()?;
    let pieces = if named.is_empty() { pending(&settings, PIECES) } else { named };
    let runner = Runner::new(settings);
    runner.announce(&format!("seed {seed}; {} of {} pieces to run", pieces.len(), PIECES.len()));
    run_pieces(&runner, &pieces)?;
    Ok(runner.finish(&format!("tests/run long --seed {seed}")))
}

/// Covers the commit and the changes to tracked files, so that an old pass never counts.
fn source_digest() -> Option<u32> {
    let mut hasher = DefaultHasher::new();
    query(&mut command("git rev-parse HEAD"))?.hash(&mut hasher);
    query(&mut command("git diff HEAD"))?.hash(&mut hasher);
    Some(hasher.finish() as u32)
}

fn marker(settings: &Settings, piece: &Part) -> PathBuf {
    settings.part_file(piece.name, "passed")
}

fn pending<'a>(settings: &Settings, pieces: &'a [Part]) -> Vec<&'a Part> {
    pieces.iter().filter(|piece| !marker(settings, piece).exists()).collect()
}

fn run_pieces(runner: &Runner, pieces: &[&Part]) -> Result<()> {
    for piece in pieces.iter().take_while(|_| !runner.is_interrupted()) {
        let counts = runner.run(piece, Lane::Foreground).counts();
        let marker = marker(&runner.settings, piece);
        if counts.failed == 0 && counts.skipped == 0 {
            fs::write(marker, "")?;
        } else if marker.exists() {
            fs::remove_file(marker)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_pass_completes_a_piece() {
        let pieces = [
            Part::new("fails", "", |_| anyhow::bail!("broken")),
            Part::new("passes", "", |_| Ok(())),
            Part::new("skips", "", |cx| cx.skip("data", "fetch it")),
        ];
        let dir = tempfile::tempdir().unwrap();
        let runner = Runner::new(Settings { logs: dir.path().into(), ..Settings::default() });
        fs::write(marker(&runner.settings, &pieces[0]), "").unwrap();
        run_pieces(&runner, &pieces.each_ref()).unwrap();
        let names: Vec<_> = pending(&runner.settings, &pieces).iter().map(|p| p.name).collect();
        assert_eq!(names, ["fails", "skips"]);
    }
}
