//! The parts of the default run and of the quick run, and their order.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::context::{Context, Lane, clear_dir};
use crate::nextest;
use crate::process::{command, is_installed};
use crate::runner::{Part, Stage};
use crate::setup::{
    APT, DEB, IMAGE, IMAGE_DIR, MUTANTS, NEXTEST, PROGRAMS, TEST_PROGRAMS, VALKEY, cargo, pack,
    with_deb,
};

/// The default run.
pub(crate) const STAGES: &[Stage<'_>] = &[
    &[
        (Lane::Foreground, &[&FMT, &PROGRAMS]),
        (Lane::Background, &[&APT, &IMAGE, &SHELLCHECK, &VALKEY, &NEXTEST, &DENY]),
    ],
    &[
        // These parts have timeouts, and most of them wait for real processes. `unit` is last,
        // because it alone needs the test programs.
        (Lane::Foreground, &[&DEB, &PAGES, &DAY, &SHELL, &RIG, &DEVICES, &DEPLOY, &DEMO, &UNIT]),
        (Lane::Background, &[&CONFORMANCE]),
        (Lane::Idle, &[&TEST_PROGRAMS, &SIMULATIONS, &CLIPPY, &DOC, &PROOF]),
    ],
    // It allows an outage half a second of excess, and a compiler's writes can stall it for longer.
    &[(Lane::Foreground, &[&PAIRS])],
];

pub(crate) const QUICK: &[&Part] = &[&FMT, &DEBUG];

/// Returns every part that the command line can name.
pub(crate) fn all() -> impl Iterator<Item = &'static Part> {
    let lanes = STAGES.iter().copied().flatten();
    lanes.flat_map(|(_, parts)| parts.iter().copied()).chain([&DEBUG])
}

/// The prerequisites of a part that runs our programs beside installed ones.
pub(crate) const FOR_PROGRAMS: &[&Part] = &[&APT, &PROGRAMS];
pub(crate) const FOR_MACHINES: &[&Part] = &[&IMAGE, &DEB];
pub(crate) const FOR_TESTS: &[&Part] = &[&APT, &VALKEY, &TEST_PROGRAMS];

const FMT: Part =
    Part::new("fmt", "checks the formatting", |cx| cx.run(&mut command("cargo fmt --all --check")));
const SHELLCHECK: Part = Part::new("shellcheck", "lints the scripts", shellcheck).after(&[&APT]);
const DENY: Part = Part::new("deny", "checks for security advisories (optional)", deny);
const CLIPPY: Part = Part::new("clippy", "lints the Rust code", |cx| {
    // The release profile has the build scripts and macros already.
    cx.run(cargo("clippy").args(["--all-targets", "--keep-going", "--", "-D", "warnings"]))?;
    cx.run(cargo("clippy").args(MUTANTS).args(["--", "-D", "warnings"]))
});
const DOC: Part = Part::new("doc", "checks the API documentation", |cx| {
    cx.run(cargo("doc").args(["--no-deps", "--keep-going"]).env("RUSTDOCFLAGS", "-D warnings"))
});

const MACHINES_TIME_LIMIT: Duration = Duration::from_mins(20);

pub(crate) const PAGES: Part =
    Part::new("pages", "follows the how-to pages on systemd machines", |cx| {
        machines(cx, &["pages"])
    })
    .after(FOR_MACHINES)
    .with_time_limit(MACHINES_TIME_LIMIT)
    .with_root();
pub(crate) const DAY: Part =
    Part::new("day", "plays an ordinary day on systemd machines", |cx| machines(cx, &["day"]))
        .after(FOR_MACHINES)
        .with_time_limit(MACHINES_TIME_LIMIT)
        .with_root();
const SHELL: Part = Part::new("shell", "tests the shell library with real agents", |cx| {
    cx.run(&mut command("tests/shell/library.sh"))
})
.after(&[&APT])
.with_root();
const RIG: Part = Part::new("rig", "injects each kind of fault into real processes", |cx| {
    cx.run_programs(&["tierce-nemesis --minutes 3", "tierce-nemesis --minutes 2 --canary"])
})
.after(FOR_PROGRAMS)
.with_root();
const PAIRS: Part = Part::new("pairs", "judges the outages of two faults in a row", |cx| {
    cx.run_programs(&["tierce-nemesis --minutes 0.5 --pairs"])
})
.after(FOR_PROGRAMS)
.with_root();
const DEVICES: Part = Part::new("devices", "runs fence agents against simulated devices", |cx| {
    cx.run_programs(&[
        "tierce-devices --quick --jobs 12",
        "tierce-devices history",
        // One device for each way in which the recorder listens.
        "tierce-devices record apc-aos2 apc-masterswitch hp-ilo2 ipmi koukaam-netio redfish \
         vmware-vcenter",
    ])
})
.after(FOR_PROGRAMS)
.with_root();
const DEPLOY: Part =
    Part::new("deploy", "tests the packages and the container", deploy).after(&[&DEB]).with_root();
const DEMO: Part = Part::new("demo", "runs the demo from the release build", |cx| {
    demo(cx, &mut cx.program("tierce-lab demo --web"))
})
.after(&[&PROGRAMS]);
const CONFORMANCE: Part = Part::new("conformance", "compares our plans with Pacemaker's", |cx| {
    let runs = ["--cases 450 --seed 1 --bar 99", "--source events --cases 16 --seed 1 --bar 99.5"];
    compare_plans(cx, &runs)
})
.after(FOR_PROGRAMS);

const UNIT: Part = Part::new("unit", "runs the Rust tests, except for the simulations", |cx| {
    nextest::run(cx, &mut nextest::release(cx, "--profile ci"), &[])
})
.after(FOR_TESTS);
const SIMULATIONS: Part = Part::new("simulations", "runs the Rust tests on virtual time", |cx| {
    nextest::run(cx, &mut nextest::release(cx, "--profile simulations"), &[])
})
.after(&[&TEST_PROGRAMS]);
const DEBUG: Part = Part::new("debug", "runs the fast Rust tests (only in `quick`)", |cx| {
    let mut tests = command("cargo nextest run --workspace --locked --profile quick");
    nextest::run(cx, tests.env("TIERCE_TESTS_QUICK", "1").env("TIERCE_TESTS_STRICT", ""), &[])
})
.after(&[&NEXTEST]);
const PROOF: Part = Part::new("proof", "runs the simulator, the model and the mutants", |cx| {
    cx.run(cargo("build").args(MUTANTS))?;
    cx.run_programs(&[
        "tierce-sim --seeds 1..301 --faults 160",
        "tierce-sim --seeds 1..301 --faults 60 --liar",
        "tierce-model --states 2000000",
        "tierce-mutants",
    ])
})
.after(&[&PROGRAMS]);

fn shellcheck(cx: &Context<'_>) -> Result<()> {
    if !is_installed("shellcheck") {
        return cx.skip("shellcheck", "apt-get install shellcheck");
    }
    let scripts = cx.capture(&mut command(
        "git ls-files -z -- *.sh tests/run .ci/run ras/shell/* deploy/install deploy/package \
         deploy/image deploy/lsb/* deploy/debian/tierce.p* */pre-promote */tierce-root",
    ))?;
    cx.run(command("shellcheck -x").args(scripts.split_terminator('\0')))
}

/// tests/tests/supply.rs checks licences, sources and banned crates. Advisories need a tool and a
/// database that not every machine can have.
fn deny(cx: &Context<'_>) -> Result<()> {
    let home = std::env::var_os("CARGO_HOME").map(PathBuf::from);
    let home = home.or_else(|| Some(std::env::home_dir()?.join(".cargo"))).unwrap_or_default();
    if !is_installed("cargo-deny") || !home.join("advisory-dbs").is_dir() {
        cx.skip_optional("the advisory database", "cargo install cargo-deny; cargo deny fetch db");
        return Ok(());
    }
    cx.run(&mut command(
        "cargo deny --log-level error --locked --config deploy/deny.toml check --disable-fetch \
         advisories",
    ))
}

pub(crate) fn machines(cx: &Context<'_>, args: &[&str]) -> Result<()> {
    machines_with_image(cx, IMAGE_DIR, args)
}

/// `image` is a folder below `target`.
pub(crate) fn machines_with_image(cx: &Context<'_>, image: &str, args: &[&str]) -> Result<()> {
    with_deb(cx, |[deb, lab]| {
        let mut machines = cx.program("tierce-machines --image");
        machines.arg(cx.target(image)).args(["--package", deb, "--lab-package", lab]);
        machines.arg("--logs").arg(cx.file("machines"));
        cx.run(machines.args(args).args(&cx.settings.args))
    })
}

fn deploy(cx: &Context<'_>) -> Result<()> {
    with_deb(cx, |[deb, lab]| {
        let results = [
            cx.run(command("tests/deploy/package.sh").args([deb, lab])),
            pack(cx, &mut command("deploy/package compat")).and_then(|compat| {
                cx.run(
                    command("lintian --allow-root --fail-on error,warning")
                        .args([deb, lab, &compat]),
                )
            }),
            pack(cx, &mut command("deploy/package rpm"))
                .and_then(|rpm| cx.run(command("tests/deploy/rpm.sh").args(rpm.lines()))),
            pack(cx, &mut command("deploy/image")).and_then(|image| {
                cx.run(command("tests/deploy/image.sh").arg(image).arg(cx.target("release")))
            }),
        ];
        results.into_iter().collect()
    })
}

/// Runs the demo with the command `start`, and checks that it writes its reports.
pub(crate) fn demo(cx: &Context<'_>, start: &mut Command) -> Result<()> {
    let dir = cx.file("report");
    clear_dir(&dir)?;
    cx.run(start.arg("--report").arg(&dir))?;
    for name in ["report.html", "report.json"] {
        ensure!(dir.join(name).metadata().is_ok_and(|file| file.len() > 0), "{name} is missing");
    }
    Ok(())
}

/// Fetches the scheduler's peer, and returns the command that compares with it. The installed
/// Pacemaker will not do: docs/decisions/0009-the-schedulers-peer.md.
pub(crate) fn conformance(cx: &Context<'_>) -> Result<Command> {
    let peer = cx.target("peers/pacemaker-3.0");
    cx.run(command("tests/conformance/peer.sh").arg(&peer))?;
    let mut compare = cx.program("tierce-conformance --peer");
    compare.arg(peer.join("crm_simulate")).arg(";");
    Ok(compare)
}

pub(crate) fn compare_plans(cx: &Context<'_>, runs: &[&str]) -> Result<()> {
    for options in runs {
        let Ok(mut compare) = conformance(cx) else {
            return cx.skip("Pacemaker 3.0", "check the access to Debian's packages");
        };
        cx.run(compare.args(options.split(' ')))?;
    }
    Ok(())
}
