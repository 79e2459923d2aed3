//! The parts that install and build what other parts need.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::context::PartContext;
use crate::nextest;
use crate::process::{is_installed, parse_command, stdout_if_success};
use crate::runner::Part;

/// Restricts the `mutants` feature, which injects bugs, to `tierce-mutants`. No other program may
/// be built with it.
pub(crate) const MUTANTS_CARGO_ARGS: [&str; 2] =
    ["--bin=tierce-mutants", "--features=tierce-mutants/mutants"];
/// Relative to cargo's target directory.
pub(crate) const MACHINE_IMAGE_DIR: &str = "machines/image";
const DEB_PATH_FILE: &str = "deb-path";
/// A setting of jemalloc, which rustc uses. It does not change the compiled code.
pub(crate) const HUGE_PAGES_FOR_RUSTC: (&str, &str) =
    ("MALLOC_CONF", "thp:always,metadata_thp:always");

pub(crate) const INSTALL_PACKAGES: Part = Part::new("apt", "installs tests/packages.txt", |cx| {
    install_packages(cx, &fs::read_to_string("tests/packages.txt")?)
});
pub(crate) const BUILD_MACHINE_IMAGE: Part =
    Part::new("image", "builds the image of the systemd machines", |cx| {
        cx.run(parse_command("tests/machines/image.sh").arg(cx.target_path(MACHINE_IMAGE_DIR)))
    })
    .with_prerequisites(&[&INSTALL_PACKAGES])
    .requiring_root();
pub(crate) const INSTALL_NEXTEST: Part =
    Part::new("nextest", "installs nextest, fetches crates", |cx| {
        install_cargo_tool(cx, "nextest")?;
        // The licence test runs offline, and needs the crates of all platforms.
        cx.run(&mut parse_command("cargo fetch --locked --quiet"))
    });
pub(crate) const FETCH_VALKEY: Part = Part::new("valkey", "fetches Valkey", |cx| {
    cx.run(parse_command("tests/valkey.sh").arg(cx.target_path("peers/valkey")))
        .or_else(|_| cx.skip_or_fail_if_strict("Valkey", "check the access to Debian's packages"))
})
.with_prerequisites(&[&INSTALL_PACKAGES]);
pub(crate) const BUILD_PROGRAMS: Part =
    Part::new("programs", "builds the programs (15 to 30 minutes on two cores)", |cx| {
        let mut build = cargo_release_command("build");
        build.args(["--bins", "--exclude", "tierce-bench"]);
        cx.run(build.env("CARGO_BUILD_WARNINGS", "deny"))
    });
pub(crate) const BUILD_BENCHMARKS: Part =
    Part::new("bench-program", "builds the benchmarks", |cx| {
        cx.run(cargo_release_command("build").arg("--bins"))
    })
    .with_prerequisites(&[&INSTALL_PACKAGES, &BUILD_PROGRAMS]);
pub(crate) const BUILD_TESTS: Part =
    Part::new("test-programs", "builds the Rust tests, and lints", nextest::build_test_binaries)
        .with_prerequisites(&[&INSTALL_NEXTEST, &BUILD_PROGRAMS]);
pub(crate) const BUILD_DEB: Part = Part::new("deb", "builds the Debian package", build_deb)
    .with_prerequisites(&[&INSTALL_PACKAGES, &BUILD_PROGRAMS])
    .requiring_root();

/// Returns a cargo command for the release build of the whole workspace. Selecting a single package
/// would enable different features in its dependencies, and cargo would compile them again.
pub(crate) fn cargo_release_command(subcommand: &str) -> Command {
    let mut cargo =
        parse_command(&format!("cargo {subcommand} --release --workspace --locked --quiet"));
    cargo.envs([HUGE_PAGES_FOR_RUSTC]);
    cargo
}

pub(crate) fn install_cargo_tool(cx: &PartContext<'_>, name: &str) -> Result<()> {
    if stdout_if_success(parse_command("cargo").args([name, "--version"])).is_some() {
        return Ok(());
    }
    cx.run(&mut parse_command(&format!("cargo install --quiet --locked cargo-{name}")))
}

/// Installs `packages` from conda-forge into `peers/<name>`, unless they are there, and calls
/// `action` with the directory of their programs. Skips the part on a machine without micromamba.
pub(crate) fn with_conda_packages(
    cx: &PartContext<'_>,
    name: &str,
    packages: &str,
    action: impl FnOnce(&Path) -> Result<()>,
) -> Result<()> {
    let prefix = cx.target_path("peers").join(name);
    let marker = prefix.join("complete");
    if !fs::read_to_string(&marker).is_ok_and(|installed| installed == packages) {
        if !is_installed("micromamba") {
            return cx.skip_or_fail_if_strict("micromamba", &format!("install it, for {packages}"));
        }
        let create = format!("micromamba create --quiet --yes --channel conda-forge {packages}");
        cx.run(parse_command(&create).arg("--prefix").arg(&prefix))?;
        fs::write(marker, packages)?;
    }
    action(&prefix.join("bin"))
}

/// Packages the release binaries, and returns the paths of the artifacts, one per line.
pub(crate) fn run_packaging_script(cx: &PartContext<'_>, script: &mut Command) -> Result<String> {
    cx.capture_stdout(script.env("BINARIES", cx.target_path("release")).env("FAST", "1"))
}

/// Calls `action` with the first `N` paths that `deploy/package deb` has printed: `tierce`,
/// `tierce-lab`, `tierce-arbitrator`, then their symbols. Skips the part on a machine without dpkg.
pub(crate) fn with_deb_paths<const N: usize>(
    cx: &PartContext<'_>,
    action: impl FnOnce([&str; N]) -> Result<()>,
) -> Result<()> {
    run_if_debian(cx, || {
        let text = fs::read_to_string(cx.target_path(DEB_PATH_FILE))?;
        let paths: Vec<_> = text.lines().collect();
        action(*paths.first_chunk().with_context(|| format!("too few packages: {text}"))?)
    })
}

fn run_if_debian(cx: &PartContext<'_>, action: impl FnOnce() -> Result<()>) -> Result<()> {
    if is_installed("dpkg-query") {
        action()
    } else {
        cx.skip_or_fail_if_strict("dpkg", "use a Debian machine")
    }
}

fn build_deb(cx: &PartContext<'_>) -> Result<()> {
    run_if_debian(cx, || {
        let path = run_packaging_script(cx, &mut parse_command("deploy/package deb"))?;
        Ok(fs::write(cx.target_path(DEB_PATH_FILE), path)?)
    })
}

/// `list` has the format of tests/packages.txt.
pub(crate) fn install_packages(cx: &PartContext<'_>, list: &str) -> Result<()> {
    run_if_debian(cx, || {
        let statuses = stdout_if_success(
            parse_command("dpkg-query -W -f").arg("${Package} ${db:Status-Status}\n"),
        );
        let missing = missing_packages(list, &statuses.unwrap_or_default());
        if missing.is_empty() {
            return Ok(());
        }
        if !cx.settings.is_root {
            return cx
                .skip_or_fail_if_strict("root", &format!("apt-get install {}", missing.join(" ")));
        }
        let _policy = ServiceStartBlocker::forbid_starts()?;
        // Ignore a failed update. If an unreachable package source matters, the installation fails
        // too.
        let _ = cx.run(&mut parse_command("apt-get update -qq"));
        let mut install = parse_command("apt-get install -y -qq --no-install-recommends");
        cx.capture_stdout(install.args(missing).env("DEBIAN_FRONTEND", "noninteractive")).map(drop)
    })
}

/// `list` has one package per line, and `#` comments. `statuses` has lines of `PACKAGE STATUS`.
fn missing_packages<'a>(list: &'a str, statuses: &str) -> Vec<&'a str> {
    let installed: Vec<_> = statuses.lines().filter_map(|l| l.strip_suffix(" installed")).collect();
    let wanted = list.lines().filter_map(|line| line.split('#').next()).map(str::trim);
    wanted.filter(|name| !name.is_empty() && !installed.contains(name)).collect()
}

/// While this value exists, a `policy-rc.d` script keeps newly installed packages from starting
/// their services. The tests start their own instances.
struct ServiceStartBlocker;

impl ServiceStartBlocker {
    const POLICY_SCRIPT_PATH: &str = "/usr/sbin/policy-rc.d";

    /// Installs the script. Returns `None` and changes nothing if the machine already has a
    /// `policy-rc.d`.
    fn forbid_starts() -> io::Result<Option<Self>> {
        match File::options()
            .write(true)
            .create_new(true)
            .mode(0o755)
            .open(Self::POLICY_SCRIPT_PATH)
        {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(None),
            file => file?.write_all(b"#!/bin/sh\nexit 101\n").map(|()| Some(Self)),
        }
    }
}

impl Drop for ServiceStartBlocker {
    fn drop(&mut self) {
        let _ = fs::remove_file(Self::POLICY_SCRIPT_PATH);
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn half_installed_package_counts_as_missing() {
        let list = "# comment\njq  # reason\n\nfrr\nknot\n";
        let statuses = "jq installed\nfrr half-installed\nknot-doc installed";
        assert_eq!(super::missing_packages(list, statuses), ["frr", "knot"]);
    }
}
