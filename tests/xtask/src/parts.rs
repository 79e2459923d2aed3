//! The parts of the default run and of the quick run, and their order.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::context::{Lane, PartContext, recreate_dir};
use crate::nextest;
use crate::process::{is_installed, parse_command};
use crate::runner::{Part, Stage};
use crate::setup::{
    BUILD_BENCHMARKS, BUILD_DEB, BUILD_MACHINE_IMAGE, BUILD_PROGRAMS, BUILD_TESTS, FETCH_VALKEY,
    INSTALL_NEXTEST, INSTALL_PACKAGES, MACHINE_IMAGE_DIR, cargo_release_command,
    run_packaging_script, with_conda_packages, with_deb_paths,
};

pub(crate) const DEFAULT_STAGES: &[Stage<'_>] = &[
    &[
        (Lane::Foreground, &[&FORMAT_CHECK, &BUILD_PROGRAMS]),
        (
            Lane::Background,
            &[
                &INSTALL_PACKAGES,
                &BUILD_MACHINE_IMAGE,
                &SHELLCHECK,
                &FETCH_VALKEY,
                &INSTALL_NEXTEST,
                &CARGO_DENY,
                &BOOK_AND_WORKFLOW_CHECKS,
            ],
        ),
    ],
    &[
        // These parts get normal priority, because they have timeouts and mostly wait for real
        // processes. `RUST_TESTS` is last, because it needs the test binaries that the idle lane
        // builds meanwhile.
        (
            Lane::Foreground,
            &[
                &BUILD_DEB,
                &DEBIAN_PACKAGE_TESTS,
                &SHELL_LIBRARY_TESTS,
                &DEMO,
                &HOWTO_TESTS,
                &DAILY_OPERATIONS_TESTS,
                &RUST_TESTS,
            ],
        ),
        // These lanes need little processor time, and end about when the first machines boot.
        (Lane::Background, &[&FAULT_INJECTION]),
        (Lane::Background, &[&SCHEDULER_CONFORMANCE_TESTS, &FENCE_DEVICE_TESTS]),
        (Lane::Idle, &[&BUILD_TESTS, &VIRTUAL_TIME_TESTS, &PROTOCOL_SIMULATION]),
    ],
    // This part runs alone: it tolerates only half a second of extra outage, and a compiler's disk
    // writes can stall it for longer.
    &[(Lane::Foreground, &[&FAULT_PAIR_TESTS])],
];

pub(crate) const QUICK_PARTS: &[&Part] = &[&FORMAT_CHECK, &QUICK_RUST_TESTS];

/// Returns every part that the command line can name.
pub(crate) fn all() -> impl Iterator<Item = &'static Part> {
    let lanes = DEFAULT_STAGES.iter().copied().flatten();
    lanes.flat_map(|(_, parts)| parts.iter().copied()).chain([
        &QUICK_RUST_TESTS,
        &ADVISORIES,
        &BUILD_BENCHMARKS,
    ])
}

/// For parts that run Tierce's binaries together with installed packages.
pub(crate) const PROGRAM_PREREQUISITES: &[&Part] = &[&INSTALL_PACKAGES, &BUILD_PROGRAMS];
pub(crate) const MACHINE_TEST_PREREQUISITES: &[&Part] = &[&BUILD_MACHINE_IMAGE, &BUILD_DEB];
pub(crate) const RUST_TEST_PREREQUISITES: &[&Part] =
    &[&INSTALL_PACKAGES, &FETCH_VALKEY, &BUILD_TESTS];

const FORMAT_CHECK: Part = Part::new("fmt", "checks the formatting", |cx| {
    cx.run(&mut parse_command("cargo fmt --all --check"))
});
const SHELLCHECK: Part = Part::new("shellcheck", "lints the scripts", run_shellcheck)
    .with_prerequisites(&[&INSTALL_PACKAGES]);
const CARGO_DENY: Part =
    Part::new("deny", "checks for security advisories (optional)", run_cargo_deny);
const ADVISORIES: Part =
    Part::new("advisories", "fetches the advisories, and checks them (only if named)", |cx| {
        check_advisories(cx, &[])
    });
const BOOK_AND_WORKFLOW_CHECKS: Part =
    Part::new("book", "builds the book, and lints the workflows", |cx| {
        with_conda_packages(cx, "book-tools", "actionlint=1.7 mdbook=0.5", |bin| {
            cx.run(&mut Command::new(bin.join("actionlint")))?;
            let mut mdbook = Command::new(bin.join("mdbook"));
            cx.run(mdbook.args(["build", "docs", "--dest-dir"]).arg(cx.target_path("book")))
        })
    });
/// `BUILD_TESTS` lints all code that the tests compile. This adds examples, `cfg(not(test))`, and
/// the few lints that clippy omits for tests. The release profile reuses the build scripts and proc
/// macros that the release build has compiled.
pub(crate) const CLIPPY: Part = Part::new("clippy", "lints the code without its tests", |cx| {
    let options = "--lib --bins --examples --keep-going -- -D warnings";
    cx.run(cargo_release_command("clippy").args(options.split(' ')))
});
pub(crate) const RUSTDOC_CHECK: Part = Part::new("doc", "checks the API documentation", |cx| {
    cx.run(
        cargo_release_command("doc")
            .args(["--no-deps", "--keep-going"])
            .env("RUSTDOCFLAGS", "-D warnings"),
    )
});

const MACHINE_TESTS_TIME_LIMIT: Duration = Duration::from_mins(20);

pub(crate) const HOWTO_TESTS: Part =
    Part::new("pages", "follows the how-to pages on systemd machines", |cx| {
        // With four jobs on two slow cores, systemd needs longer for a reload than a stop may take.
        run_machine_tests(cx, &["--jobs", "3", "pages"])
    })
    .with_prerequisites(MACHINE_TEST_PREREQUISITES)
    .with_time_limit(MACHINE_TESTS_TIME_LIMIT)
    .requiring_root();
pub(crate) const DAILY_OPERATIONS_TESTS: Part =
    Part::new("day", "plays an ordinary day on systemd machines", |cx| {
        run_machine_tests(cx, &["day"])
    })
    .with_prerequisites(MACHINE_TEST_PREREQUISITES)
    .with_time_limit(MACHINE_TESTS_TIME_LIMIT)
    .requiring_root();
const SHELL_LIBRARY_TESTS: Part =
    Part::new("shell", "tests the shell library with real agents", |cx| {
        cx.run(&mut parse_command("tests/shell/library.sh"))
    })
    .with_prerequisites(&[&INSTALL_PACKAGES])
    .requiring_root();
const FAULT_INJECTION: Part =
    Part::new("rig", "injects each kind of fault into real processes", |cx| {
        cx.run_release_binaries(&[
            "tierce-nemesis --minutes 3",
            "tierce-nemesis --minutes 2 --canary",
        ])
    })
    .with_prerequisites(PROGRAM_PREREQUISITES)
    .requiring_root();
const FAULT_PAIR_TESTS: Part =
    Part::new("pairs", "checks the outages of two faults in a row", |cx| {
        cx.run_release_binaries(&["tierce-nemesis --minutes 0.5 --pairs"])
    })
    .with_prerequisites(PROGRAM_PREREQUISITES)
    .requiring_root();
const FENCE_DEVICE_TESTS: Part =
    Part::new("devices", "runs fence agents against simulated devices", |cx| {
        cx.run_release_binaries(&["tierce-devices --quick --jobs 12"])
    })
    .with_prerequisites(PROGRAM_PREREQUISITES)
    .requiring_root();
const DEBIAN_PACKAGE_TESTS: Part = Part::new("deploy", "tests the Debian packages", |cx| {
    with_deb_paths(cx, |[deb, lab, arbitrator, _, _, symbols]| {
        cx.run(parse_command("tests/deploy/package.sh").args([deb, lab, arbitrator, symbols]))
    })
})
.with_prerequisites(&[&BUILD_DEB])
.requiring_root();
pub(crate) const PACKAGING_TESTS: Part = Part::new(
    "packaging",
    "runs lintian, and tests the RPM and the container",
    run_packaging_tests,
)
.with_prerequisites(&[&BUILD_DEB])
.requiring_root();
const DEMO: Part = Part::new("demo", "runs the demo from the release build", |cx| {
    run_demo(cx, &mut cx.release_binary_command("tierce-lab demo --web"))
})
.with_prerequisites(&[&BUILD_PROGRAMS]);
const SCHEDULER_CONFORMANCE_TESTS: Part =
    Part::new("conformance", "compares our plans with Pacemaker's", |cx| {
        let runs =
            ["--cases 100 --seed 1 --bar 99", "--source events --cases 16 --seed 1 --bar 99.5"];
        compare_plans_with_pacemaker(cx, &runs)
    })
    .with_prerequisites(PROGRAM_PREREQUISITES);

const RUST_TESTS: Part =
    Part::new("unit", "runs the Rust tests, except for the simulations", |cx| {
        nextest::run_and_record_results(
            cx,
            &mut nextest::prebuilt_tests_command(cx, "--profile ci"),
            &[],
        )
    })
    .with_prerequisites(RUST_TEST_PREREQUISITES);
const VIRTUAL_TIME_TESTS: Part =
    Part::new("simulations", "runs the Rust tests on virtual time", |cx| {
        nextest::run_and_record_results(
            cx,
            &mut nextest::prebuilt_tests_command(cx, "--profile simulations"),
            &[],
        )
    })
    .with_prerequisites(&[&BUILD_TESTS]);
const QUICK_RUST_TESTS: Part =
    Part::new("debug", "runs the fast Rust tests (only in `quick`)", |cx| {
        let mut tests = parse_command("cargo nextest run --workspace --locked --profile quick");
        nextest::run_and_record_results(
            cx,
            tests.env("TIERCE_TESTS_QUICK", "1").env("TIERCE_TESTS_STRICT", ""),
            &[],
        )
    })
    .with_prerequisites(&[&INSTALL_NEXTEST]);
const PROTOCOL_SIMULATION: Part = Part::new("proof", "runs the protocol's simulator", |cx| {
    cx.run_release_binaries(&[
        "tierce-sim --seeds 1..51 --faults 160",
        "tierce-sim --seeds 1..51 --faults 60 --liar",
        "tierce-sim --seeds 1..51 --faults 40 --within-budgets",
    ])
})
.with_prerequisites(&[&BUILD_PROGRAMS]);

fn run_shellcheck(cx: &PartContext<'_>) -> Result<()> {
    if !is_installed("shellcheck") {
        return cx.skip_or_fail_if_strict("shellcheck", "apt-get install shellcheck");
    }
    let scripts = cx.capture_stdout(&mut parse_command(
        "git ls-files -z -- *.sh tests/run .ci/run ras/shell/* deploy/install deploy/package \
         deploy/image deploy/third-party deploy/lsb/* deploy/debian/tierce*.p* \
         deploy/tierce-unit-generator */pre-promote */tierce-root",
    ))?;
    cx.run(parse_command("shellcheck -x").args(scripts.split_terminator('\0')))
}

/// Checks only security advisories, because tests/tests/supply_chain.rs checks licences, sources
/// and banned crates. Even a strict run may skip this part, because not every machine can have
/// the database.
fn run_cargo_deny(cx: &PartContext<'_>) -> Result<()> {
    let home = std::env::var_os("CARGO_HOME").map(PathBuf::from);
    let home = home.or_else(|| Some(std::env::home_dir()?.join(".cargo"))).unwrap_or_default();
    if !home.join("advisory-dbs").is_dir() {
        cx.skip_even_if_strict("the advisory database", "tests/run advisories");
        return Ok(());
    }
    check_advisories(cx, &["--disable-fetch"])
}

fn check_advisories(cx: &PartContext<'_>, options: &[&str]) -> Result<()> {
    with_conda_packages(cx, "cargo-deny", "cargo-deny=0.19", |bin| {
        let args = "--log-level error --locked check --config deploy/deny.toml advisories";
        cx.run(Command::new(bin.join("cargo-deny")).args(args.split(' ')).args(options))
    })
}

pub(crate) fn run_machine_tests(cx: &PartContext<'_>, args: &[&str]) -> Result<()> {
    run_machine_tests_with_image(cx, MACHINE_IMAGE_DIR, args)
}

/// `image` is relative to cargo's target directory.
pub(crate) fn run_machine_tests_with_image(
    cx: &PartContext<'_>,
    image: &str,
    args: &[&str],
) -> Result<()> {
    with_deb_paths(cx, |[deb, lab]| {
        let mut machines = cx.release_binary_command("tierce-machines --image");
        machines.arg(cx.target_path(image)).args(["--package", deb, "--lab-package", lab]);
        machines.arg("--logs").arg(cx.part_file_path("machines"));
        cx.run(machines.args(args).args(&cx.settings.command_args))
    })
}

fn run_packaging_tests(cx: &PartContext<'_>) -> Result<()> {
    with_deb_paths(cx, |[deb, lab, arbitrator]| {
        let results = [
            run_packaging_script(cx, &mut parse_command("deploy/package compat")).and_then(
                |compat| {
                    let mut lintian = parse_command("lintian --allow-root --fail-on error,warning");
                    cx.run(lintian.args([deb, lab, arbitrator, &compat]))
                },
            ),
            run_packaging_script(cx, &mut parse_command("deploy/package rpm"))
                .and_then(|rpm| cx.run(parse_command("tests/deploy/rpm.sh").args(rpm.lines()))),
            run_packaging_script(cx, &mut parse_command("deploy/image")).and_then(|image| {
                cx.run(
                    parse_command("tests/deploy/image.sh")
                        .arg(image)
                        .arg(cx.target_path("release")),
                )
            }),
        ];
        results.into_iter().collect()
    })
}

/// Runs the demo with the command `start`, and checks that it writes its reports.
pub(crate) fn run_demo(cx: &PartContext<'_>, start: &mut Command) -> Result<()> {
    let dir = cx.part_file_path("report");
    recreate_dir(&dir)?;
    cx.run(start.arg("--report").arg(&dir))?;
    for name in ["report.html", "report.json", "timeline.svg"] {
        ensure!(dir.join(name).metadata().is_ok_and(|file| file.len() > 0), "{name} is missing");
    }
    Ok(())
}

/// Fetches Pacemaker 3.0, and returns a command that compares plans with its `crm_simulate`.
/// docs/decisions/0009-the-schedulers-peer.md explains why the installed Pacemaker is unsuitable.
pub(crate) fn conformance_command(cx: &PartContext<'_>) -> Result<Command> {
    let peer = cx.target_path("peers/pacemaker-3.0");
    cx.run(parse_command("tests/conformance/peer.sh").arg(&peer))?;
    let mut compare = cx.release_binary_command("tierce-conformance --peer");
    compare.arg(peer.join("crm_simulate")).arg(";");
    Ok(compare)
}

pub(crate) fn compare_plans_with_pacemaker(cx: &PartContext<'_>, runs: &[&str]) -> Result<()> {
    for options in runs {
        let Ok(mut compare) = conformance_command(cx) else {
            return cx
                .skip_or_fail_if_strict("Pacemaker 3.0", "check the access to Debian's packages");
        };
        cx.run(compare.args(options.split(' ')))?;
    }
    Ok(())
}
