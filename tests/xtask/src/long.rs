//! Implements `tests/run long`, which runs a list of slow test jobs. Each job is a `Part`, and the
//! command line calls it a piece. A job that passes leaves a marker file, so that an interrupted
//! run can resume.

use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Context as _, Result};

use crate::context::{Lane, PartContext, RunSettings};
use crate::parts::{
    self, MACHINE_TEST_PREREQUISITES, PROGRAM_PREREQUISITES, RUST_TEST_PREREQUISITES,
};
use crate::process::{parse_command, stdout_if_success};
use crate::runner::{self, Part, PartAction, PartRunner};
use crate::setup::{
    BUILD_BENCHMARKS, BUILD_DEB, BUILD_PROGRAMS, BUILD_TESTS, FETCH_VALKEY, INSTALL_PACKAGES,
    MUTANTS_CARGO_ARGS, cargo_release_command, install_packages, with_conda_packages,
};
use crate::{commands, nextest};

#[derive(Debug, clap::Args)]
#[command(after_help = format!("Pieces:\n{}", runner::format_part_list(LONG_RUN_PIECES.iter())))]
pub(crate) struct LongRunOptions {
    /// Runs only these pieces, even if they have passed.
    pieces: Vec<String>,
    /// The seed for the randomized tests. Defaults to a hash of the source code.
    #[arg(long)]
    seed: Option<u32>,
    /// How often the piece `upgrades` installs the package. The default is 50.
    #[arg(long)]
    count: Option<u32>,
    /// How long the pieces `soak-*` inject faults. The default is 60 for PostgreSQL, or else 20.
    #[arg(long, value_parser = clap::value_parser!(u32).range(..=60))]
    minutes: Option<u32>,
    /// The size of their database. The default is 2048 for PostgreSQL, or else 128.
    #[arg(long)]
    size_mib: Option<u32>,
    /// Shows which pieces have passed, and runs nothing.
    #[arg(long)]
    list: bool,
}

const STEADY_SOAK_COMMAND: &str = "tierce-bench steady --check --only soak --minutes 30 --seed";

// These filters select ignored tests. The piece `slow-tests` runs all that they leave out.
const VARIANT_TESTS: &str = "test(/^data::|_site_pair_survives/)";
const PEER_VARIANT_TESTS: &str =
    "test(/^(compat|evacuate|lab|monitor|samba|cluster::(ctdb|pacemaker|redis))::/)";
/// Their pieces provide a guest, a tool or a seed.
const SPECIAL_TESTS: &str = "test(/guest|drbd|^(early|lending|twenty_years)::/)";
/// Their modules or evidence pages give the commands.
const MANUAL_MEASUREMENTS: &str = "test(/^scale::|::soak_races_|::measure_detection_times/)";

pub(crate) const LONG_RUN_PIECES: &[Part] = &[
    parts::RUSTDOC_CHECK,
    parts::CLIPPY,
    parts::PACKAGING_TESTS,
    long_job_requiring_root("long-day", "plays ordinary events in a random order", |cx| {
        let seed = cx.settings.long_run_seed.to_string();
        let args = ["day", "--seed", &seed, "single", "stack", "nodes", "database"];
        parts::run_machine_tests(cx, &args)
    })
    .with_prerequisites(MACHINE_TEST_PREREQUISITES),
    long_job_requiring_root("slow-pages", "follows the slowest how-to pages", |cx| {
        let args = [
            "pages",
            "samba",
            "ansible",
            "patroni-nodes",
            "mariadb",
            "sbd",
            "run",
            "evacuate-nodes",
        ];
        parts::run_machine_tests(cx, &args)
    })
    .with_prerequisites(MACHINE_TEST_PREREQUISITES),
    long_job_requiring_root(
        "upgrades",
        "upgrades the holder's package under a busy client",
        |cx| {
            let count = cx.settings.long_run_count.unwrap_or(50).to_string();
            parts::run_machine_tests(
                cx,
                &["day", "single", "--events=upgrade-holder", "--count", &count],
            )
        },
    )
    .with_prerequisites(MACHINE_TEST_PREREQUISITES),
    long_job_requiring_root("restart-clusters", "restarts agents at sites of many nodes", |cx| {
        parts::run_machine_tests(
            cx,
            &[
                "pages",
                "restart-pacemaker",
                "pacemaker-stopped",
                "pacemaker-accidents",
                "primary-crashes",
                "restart-nodes",
                "profile-change",
                "node-address",
                "node-names",
                "node-maintenance",
                "partial-site-stop",
            ],
        )
    })
    .with_prerequisites(MACHINE_TEST_PREREQUISITES),
    long_job_requiring_root("stalled-disks", "freezes the disks at sites of many nodes", |cx| {
        parts::run_machine_tests(cx, &["pages", "stalled-disks"])
    })
    .with_prerequisites(MACHINE_TEST_PREREQUISITES),
    long_job_requiring_root("kinds-faults", "tests each kind of service under each fault", |cx| {
        parts::run_machine_tests(cx, &["pages", "kinds-faults"])
    })
    .with_prerequisites(MACHINE_TEST_PREREQUISITES),
    long_job_requiring_root(
        "unit-lifecycle",
        "tests units during upgrades, slow jobs and shutdowns",
        |cx| {
            parts::run_machine_tests(
                cx,
                &[
                    "pages",
                    "unit-lifecycle",
                    "unit-nodes",
                    "unit-standby",
                    "agent-timing",
                    "stop-reload",
                    "slow-client",
                    "frr-prefix",
                    "name-move",
                    "many-names",
                    "bgp-reload",
                    "bgp-conflict",
                    "bridge-port",
                    "duplicate-address",
                    "loopback-address",
                    "host-routes",
                    "partial-endpoints",
                    "operator-mistakes",
                ],
            )
        },
    )
    .with_prerequisites(MACHINE_TEST_PREREQUISITES),
    long_job_requiring_root(
        "kinds-clusters",
        "moves and cuts each kind at sites of nodes and of Pacemaker",
        |cx| {
            let image = "machines/cluster-image";
            let packages =
                ["pacemaker", "pacemaker-cli-utils", "podman", "crun", "libpam-systemd", "socat"];
            cx.run(
                parse_command("tests/machines/image.sh").arg(cx.target_path(image)).args(packages),
            )?;
            parts::run_machine_tests_with_image(cx, image, &["pages", cx.part_name])
        },
    )
    .with_prerequisites(&[&INSTALL_PACKAGES, &BUILD_DEB]),
    guest_scenario_job("unit-sessions", "tests units that leave a login session"),
    long_job_requiring_root("store", "freezes Tierce beside a database under systemd", |cx| {
        parts::run_machine_tests(cx, &["pages", "store", "node-muting"])
    })
    .with_prerequisites(MACHINE_TEST_PREREQUISITES),
    guest_scenario_job("guests-kinds", "tests uncontained resources under each fault"),
    guest_scenario_job("guests-limits", "tests a lack of memory, and stops that hang"),
    guest_scenario_job("guests-mounts", "tests a file system that stays mounted"),
    long_rust_test_job("guests-resets", "tests watchdogs, SBD and VRFs", |cx| {
        run_guest_tests(cx, "not package(tierce-rig) and not test(guest_dumps)")
    }),
    long_rust_test_job("guests-dumps", "tests crash dumps", |cx| {
        run_guest_tests(cx, "test(guest_dumps)")
    }),
    long_rust_test_job("guests-boot", "tests the early start", |cx| {
        run_guest_tests(cx, "package(tierce-rig) and not test(/through_power_cuts|drbd/)")
    }),
    long_rust_test_job("guests-power", "cuts the power of two guests with one root", |cx| {
        run_guest_tests(cx, "package(tierce-rig) and test(through_power_cuts)")
    }),
    long_rust_test_job("guests-drbd", "tests DRBD under a few fixed faults", |cx| {
        run_guest_tests(cx, "test(drbd)")
    }),
    long_job_requiring_root("drbd-page", "runs the how-to on DRBD in two guests", |cx| {
        let image = "machines/drbd-image";
        let dirs = [cx.target_path(image), cx.target_path("peers/guest")];
        let packages = ["drbd-utils", "resource-agents", "samba", "smbclient"];
        cx.run(parse_command("tests/machines/guest-image.sh").args(dirs).args(packages))?;
        parts::run_machine_tests_with_image(cx, image, &["pages", "drbd"])
    })
    .with_prerequisites(&[&INSTALL_PACKAGES, &BUILD_DEB]),
    drbd_fault_job("drbd-1"),
    drbd_fault_job("drbd-2"),
    drbd_fault_job("drbd-3"),
    drbd_fault_job("drbd-4"),
    drbd_fault_job("drbd-5"),
    drbd_fault_job("drbd-6"),
    long_rust_test_job("variants", "runs the slow variants of Rust tests", |cx| {
        run_ignored_tests(cx, &format!("({VARIANT_TESTS}) - test(major_upgrade)"))
    }),
    long_rust_test_job(
        "peer-variants",
        "runs slow tests with pcs, CTDB, Redis and routers",
        |cx| run_ignored_tests(cx, PEER_VARIANT_TESTS),
    ),
    long_rust_test_job("slow-tests", "runs the remaining slow Rust tests", |cx| {
        let others = [VARIANT_TESTS, PEER_VARIANT_TESTS, SPECIAL_TESTS, MANUAL_MEASUREMENTS];
        run_ignored_tests(cx, &format!("not ({})", others.join(" or ")))
    }),
    long_rust_test_job("twenty-years", "plays twenty years on shifted clocks", |cx| {
        let mut tests = nextest::prebuilt_tests_command(cx, "--profile ci --run-ignored only");
        tests.env("TIERCE_SEED", cx.settings.long_run_seed.to_string());
        nextest::run_and_record_results(cx, tests.args(["-E", "test(/^twenty_years::/)"]), &[])
    }),
    long_job_requiring_root("dba-day", "plays a DBA's events on three SQL stores", |cx| {
        let seed = cx.settings.long_run_seed.to_string();
        parts::run_machine_tests(
            cx,
            &["day", "--dba", "--seed", &seed, "database", "patroni", "mariadb"],
        )
    })
    .with_prerequisites(MACHINE_TEST_PREREQUISITES),
    long_job_requiring_root("dba-day-valkey", "plays them on Valkey", |cx| {
        let (image, seed) = ("machines/valkey-image", cx.settings.long_run_seed.to_string());
        cx.run(
            parse_command("tests/machines/image.sh")
                .arg(cx.target_path(image))
                .arg("valkey-server"),
        )?;
        parts::run_machine_tests_with_image(
            cx,
            image,
            &["pages", "valkey-accidents", "valkey-boot", "valkey-scripts"],
        )?;
        parts::run_machine_tests_with_image(cx, image, &["day", "--dba", "--seed", &seed, "valkey"])
    })
    .with_prerequisites(&[&INSTALL_PACKAGES, &BUILD_DEB]),
    long_rust_test_job("postgresql-18", "runs PostgreSQL's tests on version 18", |cx| {
        let mut tests = nextest::prebuilt_tests_command(cx, "--profile ci --run-ignored all");
        tests.args(["-E", "test(/^data::(postgresql|rejoin|maintenance::routine)/)"]);
        with_postgresql_18(cx, &mut tests, |tests| nextest::run_and_record_results(cx, tests, &[]))
    }),
    long_rust_test_job("major-upgrade", "upgrades Debian's PostgreSQL to version 18", |cx| {
        let mut tests = nextest::prebuilt_tests_command(cx, "--profile ci --run-ignored only");
        tests.args(["-E", "test(major_upgrade)"]);
        tests.env("TIERCE_NEW_POSTGRESQL", cx.target_path("peers/postgresql-18/server/bin"));
        with_postgresql_18(cx, &mut tests, |tests| {
            nextest::run_and_record_results(cx, tests.env_remove("TIERCE_POSTGRESQL_BIN"), &[])
        })
    }),
    long_job_requiring_root("data-commands", "sets databases up, and restarts them", |cx| {
        parts::run_machine_tests(
            cx,
            &[
                "pages",
                "data-maintenance",
                "data-setup-nodes",
                "postgresql-accidents",
                "postgresql-savepoints",
                "mariadb-accidents",
                "mariadb-closed-log",
                "mariadb-feed",
                "mariadb-standby",
                "patroni-accidents",
                "patroni-backups",
                "patroni-lost-disk",
                "patroni-settings",
                "postgresql-hidden-faults",
                "postgresql-logins",
                "postgresql-pause",
                "postgresql-reboot",
                "postgresql-slots",
            ],
        )
    })
    .with_prerequisites(MACHINE_TEST_PREREQUISITES),
    long_job_requiring_root("kubernetes", "runs a Deployment under a ticket", run_kubernetes_test),
    long_job_requiring_root("arbitrator-package", "tests the small package under systemd", |cx| {
        parts::run_machine_tests(cx, &["pages", "tests/machines/pages/arbitrator.md"])
    })
    .with_prerequisites(MACHINE_TEST_PREREQUISITES),
    long_job_requiring_root("release", "builds all artefacts, and tries arm64", build_release),
    soak_job("soak-postgresql"),
    soak_job("soak-patroni"),
    soak_job("soak-mariadb"),
    soak_job("soak-valkey").with_prerequisites(&[&BUILD_BENCHMARKS, &FETCH_VALKEY]),
    long_job_requiring_root("lab-drill", "checks the lab's outages against the prediction", |cx| {
        cx.run_release_binaries(&["tierce lab drill"; 3])
    }),
    long_job_requiring_root("rig-faults", "injects random faults", |cx| {
        run_with_seed(cx, "tierce-nemesis --minutes 30 --fired 5 --seed")
    }),
    long_job_requiring_root(
        "rig-borrowers",
        "injects 500 faults into programs that borrow",
        |cx| run_with_seed(cx, "tierce-nemesis --borrowers 500 --seed"),
    ),
    long_job_requiring_root("rig-borrowers-nodes", "does so with nodes, and with etcd", |cx| {
        install_packages(cx, "etcd-client")?;
        run_with_seed(cx, "tierce-nemesis --borrowers 100 --sites --seed")?;
        run_with_seed(cx, "tierce-nemesis --borrowers 30 --etcd --seed")
    }),
    long_rust_test_job("api", "tests the API with 1,000 borrowers, and with schemathesis", |cx| {
        let venv = cx.target_path("peers/schemathesis");
        cx.run(parse_command("python3 -m venv").arg(&venv))?;
        cx.run(Command::new(venv.join("bin/pip")).args(["install", "-q", "schemathesis~=4.0"]))?;
        let mut tests = nextest::prebuilt_tests_command(cx, "--profile ci --run-ignored only");
        tests.env("TIERCE_SCHEMATHESIS", venv.join("bin/schemathesis"));
        nextest::run_and_record_results(cx, tests.args(["-E", "test(/^lending::/)"]), &[])
    }),
    long_job_requiring_root("rig-pairs", "injects all pairs of faults", |cx| {
        run_with_seed(cx, "tierce-nemesis --minutes 30 --pairs --seed")
    }),
    long_job_requiring_root("rig-sites", "injects faults into sites of three nodes", |cx| {
        run_with_seed(cx, "tierce-nemesis --minutes 20 --sites --database --seed")
    }),
    long_job_requiring_root("rig-two-nodes", "injects faults into sites of two nodes", |cx| {
        run_with_seed(cx, "tierce-nemesis --minutes 30 --sites --two-nodes --seed")
    }),
    long_job_requiring_root(
        "day-two-nodes",
        "plays the ordinary day on sites of two nodes",
        |cx| {
            let seed = cx.settings.long_run_seed.to_string();
            parts::run_machine_tests(cx, &["day", "two-nodes", "--count", "3", "--seed", &seed])
        },
    )
    .with_prerequisites(MACHINE_TEST_PREREQUISITES),
    long_job_requiring_root("growing", "grows a site from one machine to three nodes", |cx| {
        parts::run_machine_tests(cx, &["pages", "growing"])
    })
    .with_prerequisites(MACHINE_TEST_PREREQUISITES),
    benchmark_job("sabotage", "damages routes, addresses and names 60 times", |cx| {
        run_with_seed(cx, "tierce-bench switchover --check --only sabotage --faults 60 --seed")
    }),
    benchmark_job("steady-faults", "cuts links, and times the fastest takeover", |cx| {
        run_with_seed(cx, "tierce-bench steady --check --only takeover,partition,cuts --seed")
    }),
    benchmark_job("steady-soak-1", "holds leases under load for half an hour", |cx| {
        run_with_seed(cx, STEADY_SOAK_COMMAND)
    }),
    benchmark_job("steady-soak-2", "does so again with the next seed", |cx| {
        let seed = cx.settings.long_run_seed.wrapping_add(1);
        cx.run(cx.release_binary_command(STEADY_SOAK_COMMAND).arg(seed.to_string()))
    }),
    long_job_requiring_root("devices-all", "runs each fence agent against each fault", |cx| {
        cx.run_release_binaries(&[
            "tierce-devices",
            "tierce-devices history",
            // Record one device for each kind of listener that the recorder has.
            "tierce-devices record apc-aos2 apc-masterswitch hp-ilo2 ipmi koukaam-netio redfish \
             vmware-vcenter",
        ])
    }),
    long_job_requiring_root("devices-random", "runs fence agents against random faults", |cx| {
        run_with_seed(cx, "tierce-devices random --count 1000 --from")
    }),
    long_job("plans", "compares more plans with Pacemaker's", |cx| {
        let common = format!("--seed {} --bar", cx.settings.long_run_seed);
        let events = format!("--source events --cases 100 {common} 99.5");
        parts::compare_plans_with_pacemaker(cx, &[&format!("--cases 5000 {common} 99"), &events])
    }),
    long_job("sim-faults", "simulates random faults", |cx| {
        run_with_seed(cx, "tierce-sim --hours 0.5 --faults 160 --from")
    }),
    long_job("sim-liar", "simulates a member that lies", |cx| {
        run_with_seed(cx, "tierce-sim --hours 0.25 --faults 60 --liar --from")
    }),
    long_job("sim-budgets", "simulates faults that must stop no service", |cx| {
        run_with_seed(cx, "tierce-sim --hours 0.25 --faults 40 --within-budgets --from")
    }),
    long_job("rule-mutants", "breaks each rule once, and expects a test to notice", |cx| {
        let mut clippy = cargo_release_command("clippy");
        cx.run(clippy.args(MUTANTS_CARGO_ARGS).args(["--", "-D", "warnings"]))?;
        cx.run(cargo_release_command("build").args(MUTANTS_CARGO_ARGS))?;
        cx.run_release_binaries(&["tierce-mutants"])
    }),
    long_job("more-simulations", "tries more seeds for the ring, and search orders", |cx| {
        let options = "--profile simulations --run-ignored all";
        let mut tests = nextest::prebuilt_tests_command(cx, options);
        tests.args(["-E", "test(random_faults_preserve_total_order) or test(search_order)"]);
        nextest::run_and_record_results(cx, tests.env("RING_SEEDS", "150..1150"), &[])
    })
    .with_prerequisites(&[&BUILD_TESTS]),
    long_job("model-small", "explores all small scopes completely", |cx| {
        cx.run_release_binaries(&["tierce-model"])
    }),
    large_model_check_job("model-lapse"),
    large_model_check_job("model-restart"),
    large_model_check_job("model-forced-revoke"),
    large_model_check_job("model-planned-move"),
    large_model_check_job("model-voters"),
    large_model_check_job("model-lapse-on-ledger"),
    large_model_check_job("model-ledger-votes"),
];

const fn long_job(name: &'static str, description: &'static str, action: PartAction) -> Part {
    Part::new(name, description, action)
        .with_prerequisites(&[&BUILD_PROGRAMS])
        .with_time_limit(Duration::from_mins(40))
}

const fn long_job_requiring_root(
    name: &'static str,
    description: &'static str,
    action: PartAction,
) -> Part {
    long_job(name, description, action).with_prerequisites(PROGRAM_PREREQUISITES).requiring_root()
}

const fn benchmark_job(name: &'static str, description: &'static str, action: PartAction) -> Part {
    long_job_requiring_root(name, description, action).with_prerequisites(&[&BUILD_BENCHMARKS])
}

const fn long_rust_test_job(
    name: &'static str,
    description: &'static str,
    action: PartAction,
) -> Part {
    long_job_requiring_root(name, description, action).with_prerequisites(RUST_TEST_PREREQUISITES)
}

/// A job that runs the `tierce-machines` scenario `name`, in which one site is a QEMU guest.
const fn guest_scenario_job(name: &'static str, description: &'static str) -> Part {
    long_job_requiring_root(name, description, |cx| {
        let image = "machines/guest-image";
        let dirs = [cx.target_path(image), cx.target_path("peers/guest")];
        cx.run(parse_command("tests/machines/guest-image.sh").args(dirs))?;
        parts::run_machine_tests_with_image(cx, image, &["pages", cx.part_name])
    })
    .with_prerequisites(&[&INSTALL_PACKAGES, &BUILD_DEB])
}

/// A job with 17 random faults. The number at the end of `name` varies the seed.
const fn drbd_fault_job(name: &'static str) -> Part {
    long_rust_test_job(name, "injects random faults into two guests with DRBD", |cx| {
        let number: u32 = cx.part_name.trim_start_matches("drbd-").parse()?;
        let options = "--profile guests --run-ignored only --no-capture";
        let mut tests = nextest::prebuilt_tests_command(cx, options);
        tests.args(["-E", "test(drbd_survives_random_faults)"]).env("TIERCE_TESTS_STRICT", "1");
        tests.env("TIERCE_SEED", cx.settings.long_run_seed.wrapping_add(number).to_string());
        nextest::run_and_record_results(cx, &mut tests, &[])
    })
}

const fn soak_job(name: &'static str) -> Part {
    benchmark_job(name, "mixes faults and a DBA's events on this store", |cx| {
        let store = cx.part_name.trim_start_matches("soak-");
        let is_postgresql = store == "postgresql";
        let (minutes, size_mib) = if is_postgresql { (60, 2048) } else { (20, 128) };
        let mut soak = cx.release_binary_command(&format!(
            "tierce-bench data --check --only soak --store {store} --faults 1 \
             --minutes {} --size-mib {} --seed {}",
            cx.settings.soak_minutes.unwrap_or(minutes),
            cx.settings.soak_size_mib.unwrap_or(size_mib),
            cx.settings.long_run_seed,
        ));
        if is_postgresql {
            with_postgresql_18(cx, &mut soak, |soak| cx.run(soak))
        } else {
            cx.run(&mut soak)
        }
    })
    .with_time_limit(Duration::from_mins(100))
}

/// Fetches PostgreSQL 18 and a pgBackRest that supports it, and lets `command` use them.
fn with_postgresql_18(
    cx: &PartContext<'_>,
    command: &mut Command,
    run: impl FnOnce(&mut Command) -> Result<()>,
) -> Result<()> {
    with_conda_packages(cx, "postgresql-18/server", "postgresql=18", |bin| {
        let dir = cx.target_path("peers/postgresql-18");
        cx.run(parse_command("tests/postgresql-18.sh").arg(&dir))?;
        command.env("TIERCE_POSTGRESQL_BIN", bin);
        run(command.env("TIERCE_PGBACKREST", dir.join("pgbackrest/bin/pgbackrest")))
    })
}

fn run_kubernetes_test(cx: &PartContext<'_>) -> Result<()> {
    let packages = "kubernetes-server=1.34 kubernetes-client=1.34";
    with_conda_packages(cx, "kubernetes/conda", packages, |_| {
        let static_tierce_run = cx.capture_stdout(&mut parse_command("deploy/package static"))?;
        let mut test = parse_command("tests/kubernetes/run.sh");
        test.arg(cx.target_path("release")).arg(static_tierce_run);
        cx.run(test.arg(cx.target_path("peers")).arg(cx.part_file_path("machines")))
    })
}

fn build_release(cx: &PartContext<'_>) -> Result<()> {
    const ARM64: &str = "aarch64-unknown-linux-gnu";
    let library_dir =
        cx.capture_stdout(parse_command("rustc --print target-libdir --target").arg(ARM64))?;
    if !Path::new(library_dir.trim()).is_dir() {
        return cx.skip_or_fail_if_strict("Rust for arm64", &format!("rustup target add {ARM64}"));
    }
    with_conda_packages(cx, "syft", "syft=1", |bin| {
        install_packages(cx, "gcc-aarch64-linux-gnu\nlibc6-dev-arm64-cross\nqemu-user")?;
        let mut package = parse_command("deploy/package release");
        package.env("PATH", format!("{}:{}", bin.display(), std::env::var("PATH")?));
        let folder = cx.capture_stdout(package.env("BINARIES", cx.target_path("release")))?;
        cx.run(parse_command("tests/deploy/release.sh").arg(folder))
    })
}

const fn large_model_check_job(name: &'static str) -> Part {
    long_job(name, "explores 100 million states of this large scope", |cx| {
        let scope = cx.part_name.trim_start_matches("model-");
        cx.run(
            cx.release_binary_command("tierce-model --large --states 100000000 --scope").arg(scope),
        )
    })
}

/// Appends the seed to `line` as the last argument.
fn run_with_seed(cx: &PartContext<'_>, line: &str) -> Result<()> {
    cx.run(cx.release_binary_command(line).arg(cx.settings.long_run_seed.to_string()))
}

fn run_ignored_tests(cx: &PartContext<'_>, filterset: &str) -> Result<()> {
    let mut tests = nextest::prebuilt_tests_command(cx, "--profile ci --run-ignored only");
    nextest::run_and_record_results(cx, tests.args(["-E", filterset]), &[])
}

fn run_guest_tests(cx: &PartContext<'_>, filterset: &str) -> Result<()> {
    let mut tests = commands::guest_tests_command(cx, filterset)?;
    tests.env("TIERCE_SEED", cx.settings.long_run_seed.to_string()).env("TIERCE_CUTS", "10");
    nextest::run_and_record_results(cx, &mut tests, &[])
}

pub(crate) fn run_or_list_long_jobs(
    mut settings: RunSettings,
    options: &LongRunOptions,
) -> Result<ExitCode> {
    let source = source_digest().context("git cannot identify the source code")?;
    let seed = options.seed.unwrap_or(source);
    settings.long_run_seed = seed;
    settings.long_run_count = options.count;
    settings.soak_minutes = options.minutes;
    settings.soak_size_mib = options.size_mib;
    settings.log_dir = settings.target_dir.join(format!("long/{source:08x}-{seed}"));
    if options.list {
        for piece in LONG_RUN_PIECES {
            let state =
                if pass_marker_path(&settings, piece).exists() { "passed" } else { "pending" };
            println!("{:<22} {state}", piece.name);
        }
        return Ok(ExitCode::SUCCESS);
    }
    let find = |name: &String| {
        // Also accept ordinary parts, because the rerun command that the summary prints can name a
        // failed prerequisite.
        let piece = LONG_RUN_PIECES.iter().chain(parts::all()).find(|piece| piece.name == name);
        piece.with_context(|| format!("there is no piece {name}; next: tests/run long --help"))
    };
    let named = options.pieces.iter().map(find).collect::<Result<Vec<_>>>()?;
    let pieces =
        if named.is_empty() { jobs_not_yet_passed(&settings, LONG_RUN_PIECES) } else { named };
    let runner = PartRunner::new(settings);
    runner.print_progress(&format!(
        "seed {seed}; {} of {} pieces to run",
        pieces.len(),
        LONG_RUN_PIECES.len()
    ));
    run_jobs_and_record_passes(&runner, &pieces)?;
    Ok(runner.finish_with_summary(&format!("tests/run long --seed {seed}")))
}

/// Hashes the current commit and the uncommitted changes to tracked files. Passes are recorded per
/// digest, so a pass of different source code does not count.
fn source_digest() -> Option<u32> {
    let mut hasher = DefaultHasher::new();
    stdout_if_success(&mut parse_command("git rev-parse HEAD"))?.hash(&mut hasher);
    stdout_if_success(&mut parse_command("git diff HEAD"))?.hash(&mut hasher);
    Some(hasher.finish() as u32)
}

fn pass_marker_path(settings: &RunSettings, piece: &Part) -> PathBuf {
    settings.part_file_path(piece.name, "passed")
}

fn jobs_not_yet_passed<'a>(settings: &RunSettings, pieces: &'a [Part]) -> Vec<&'a Part> {
    pieces.iter().filter(|piece| !pass_marker_path(settings, piece).exists()).collect()
}

fn run_jobs_and_record_passes(runner: &PartRunner, pieces: &[&Part]) -> Result<()> {
    for piece in pieces.iter().take_while(|_| !runner.is_interrupted()) {
        let counts = runner.run_part_once(piece, Lane::Foreground).counts();
        let marker = pass_marker_path(&runner.settings, piece);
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
    fn failed_and_skipped_jobs_are_not_recorded_as_passed() {
        let pieces = [
            Part::new("fails", "", |_| anyhow::bail!("broken")),
            Part::new("passes", "", |_| Ok(())),
            Part::new("skips", "", |cx| cx.skip_or_fail_if_strict("data", "fetch it")),
        ];
        let dir = tempfile::tempdir().unwrap();
        let runner =
            PartRunner::new(RunSettings { log_dir: dir.path().into(), ..RunSettings::default() });
        fs::write(pass_marker_path(&runner.settings, &pieces[0]), "").unwrap();
        run_jobs_and_record_passes(&runner, &pieces.each_ref()).unwrap();
        let names: Vec<_> =
            jobs_not_yet_passed(&runner.settings, &pieces).iter().map(|p| p.name).collect();
        assert_eq!(names, ["fails", "skips"]);
    }
}
