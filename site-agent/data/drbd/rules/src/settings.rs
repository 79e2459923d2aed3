//! Reads the settings of a resource from the output of DRBD's tools, and finds the unsafe ones.

use std::collections::BTreeMap;

/// The name of an option, DRBD's default, the only safe value, and the section that has it.
type Requirement = (&'static str, &'static str, &'static str, &'static str);

const NET_REQUIREMENTS: [Requirement; 6] = [
    ("protocol", "C", "C", "net"),
    ("allow-two-primaries", "no", "no", "net"),
    ("after-sb-0pri", "disconnect", "disconnect", "net"),
    ("after-sb-1pri", "disconnect", "disconnect", "net"),
    ("after-sb-2pri", "disconnect", "disconnect", "net"),
    ("rr-conflict", "disconnect", "disconnect", "net"),
];
const DISK_REQUIREMENTS: [Requirement; 4] = [
    ("fencing", "dont-care", "resource-and-stonith", "disk"),
    ("on-io-error", "detach", "detach", "disk"),
    ("disk-flushes", "yes", "yes", "disk"),
    ("md-flushes", "yes", "yes", "disk"),
];

type Options = BTreeMap<String, String>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Volume {
    pub minor: u32,
    /// The path of the backing device. `None` while it is detached.
    pub disk: Option<String>,
    options: Options,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// By volume number. Empty if the resource is not configured.
    pub volumes: BTreeMap<u32, Volume>,
    options: Options,
}

impl Settings {
    /// Reads the kernel's settings from the output of `drbdsetup show`, for all resources.
    pub fn parse_live(output: &str, resource: &str) -> Self {
        let (mut settings, mut is_selected, mut volume) = (Self::default(), false, None);
        for line in output.lines() {
            let words = line.trim_end_matches(';').split_whitespace();
            let words: Vec<_> = words.map(|word| word.trim_matches('"')).collect();
            match (&words[..], volume.and_then(|number| settings.volumes.get_mut(&number))) {
                (["resource", name, "{"], _) => (is_selected, volume) = (*name == resource, None),
                _ if !is_selected => {}
                (["volume", number, "{"], _) => {
                    volume = number.parse().ok();
                    settings.volumes.extend(volume.map(|number| (number, Volume::default())));
                }
                (["net", "{"], _) => volume = None,
                ([.., "{" | "}"] | [], _) => {}
                (["device", .., minor], Some(v)) => v.minor = minor.parse().unwrap_or(u32::MAX),
                (["disk", path], Some(volume)) => volume.disk = Some((*path).to_owned()),
                ([name, value @ ..], volume) => {
                    let options = volume.map_or(&mut settings.options, |v| &mut v.options);
                    options.insert((*name).to_owned(), (*value.first().unwrap_or(&"yes")).into());
                }
            }
        }
        settings
    }

    /// Reads the settings of the files from the output of `drbdadm --dry-run up`. Unlike a dump,
    /// that has merged the sections `common`, `on` and `volume`.
    pub fn parse_dry_run(output: &str) -> Self {
        let mut settings = Self::default();
        for line in output.lines() {
            let words: Vec<_> = line.split_whitespace().skip(1).collect();
            let options = words.iter().filter_map(|word| word.strip_prefix("--")).map(|option| {
                let (name, value) = option.split_once('=').unwrap_or((option, "yes"));
                (name.to_owned(), value.to_owned())
            });
            match words[..] {
                ["new-minor", _, minor, number, ..] => {
                    if let (Ok(minor), Ok(number)) = (minor.parse(), number.parse()) {
                        settings.volumes.insert(number, Volume { minor, ..Volume::default() });
                    }
                }
                ["attach", minor, disk, ..] => {
                    let mut volumes = settings.volumes.values_mut();
                    if let Some(volume) = volumes.find(|volume| minor.parse() == Ok(volume.minor)) {
                        (volume.disk, volume.options) = (Some(disk.to_owned()), options.collect());
                    }
                }
                _ => settings.options.extend(options),
            }
        }
        settings
    }

    pub fn minors(&self) -> Vec<u32> {
        self.volumes.values().map(|volume| volume.minor).collect()
    }

    /// The last of at least two volumes.
    pub fn stamp_volume(&self) -> Option<&Volume> {
        self.volumes.values().skip(1).last()
    }

    /// Returns one sentence for each unsafe setting, with the line to write.
    pub fn problems(&self) -> Vec<String> {
        let attached = self.volumes.values().filter(|volume| volume.disk.is_some());
        let disk = attached.flat_map(|v| DISK_REQUIREMENTS.map(|rule| (&v.options, rule)));
        let all = NET_REQUIREMENTS.map(|rule| (&self.options, rule)).into_iter().chain(disk);
        let mut problems = Vec::new();
        for (options, (name, default, safe, section)) in all {
            let value = options.get(name).map_or(default, String::as_str);
            let problem = format!("DRBD has {name} {value}; write {section} {{ {name} {safe}; }}");
            if value != safe && !problems.contains(&problem) {
                problems.push(problem);
            }
        }
        // The primary would wait for ever for a standby whose disk hangs.
        if self.options.get("ko-count").is_some_and(|count| count == "0") {
            problems.push("DRBD has ko-count 0; write net { ko-count 2; }".to_owned());
        }
        if self.stamp_volume().is_none() {
            problems.push(
                "DRBD has no volume for the stamp; add a blank disk of 4 MiB as the last one: \
                 volume 99 { device minor 1; disk DEVICE; meta-disk internal; }"
                    .to_owned(),
            );
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DRY_RUN: &str = "drbdsetup-84 new-resource r0
drbdsetup-84 new-minor r0 4 0
drbdsetup-84 new-minor r0 5 1
drbdmeta 4 v08 /dev/vdb internal apply-al
drbdsetup-84 attach 4 /dev/vdb /dev/vdb internal --fencing=resource-and-stonith
drbdsetup-84 attach 5 /dev/vdc /dev/vdc internal --fencing=resource-and-stonith
drbdsetup-84 connect r0 ipv4:10.0.0.1:7788 ipv4:10.0.0.2:7788 --protocol=C";

    const LIVE: &str = r#"resource other {
    net {
        protocol A;
    }
}
resource r0 {
    net {
        ping-int 2;
    }
    _this_host {
        volume 0 {
            device minor 4;
        }
        volume 1 {
            device minor 5;
            disk "/dev/vdc";
            disk {
                fencing resource-and-stonith;
            }
        }
    }
}"#;

    #[test]
    fn both_sources_name_the_stamp_volume() {
        for settings in [Settings::parse_dry_run(DRY_RUN), Settings::parse_live(LIVE, "r0")] {
            assert_eq!(settings.problems(), [""; 0]);
            assert_eq!(settings.minors(), [4, 5]);
            assert_eq!(settings.stamp_volume().unwrap().disk.as_deref(), Some("/dev/vdc"));
        }
        assert!(Settings::parse_live(LIVE, "r1").volumes.is_empty());
    }

    #[test]
    fn each_unsafe_setting_is_refused_with_the_line_to_write() {
        let file = |old, new| Settings::parse_dry_run(&DRY_RUN.replace(old, new));
        let live = |old, new| Settings::parse_live(&LIVE.replace(old, new), "r0");
        let fencing = "disk { fencing resource-and-stonith; }";
        for (settings, line) in [
            (file("=C", "=A"), "net { protocol C; }"),
            (file("=C", "=C --ko-count=0"), "net { ko-count 2; }"),
            (file("=C", "=B"), "net { protocol C; }"),
            (file("=C", "=C --allow-two-primaries=yes"), "allow-two-primaries no;"),
            (file("=C", "=C --after-sb-1pri=discard-secondary"), "after-sb-1pri disconnect;"),
            (file("=C", "=C --rr-conflict=violently"), "rr-conflict disconnect;"),
            (file("resource-and-stonith", "resource-only"), fencing),
            (file("vdb internal --fencing=resource-and-stonith", "vdb internal"), fencing),
            (file("internal --", "internal --on-io-error=pass_on --"), "on-io-error detach;"),
            (file("new-minor r0 5 1", ""), "volume 99 {"),
            (file("internal --", "internal --md-flushes=no --"), "md-flushes yes;"),
            (live("ping-int 2", "protocol B"), "net { protocol C; }"),
            (live("ping-int 2", "allow-two-primaries"), "allow-two-primaries no;"),
            (live("fencing resource-and-stonith;", ""), fencing),
        ] {
            let problems = settings.problems();
            assert!(problems.len() == 1 && problems[0].contains(line), "{line}: {problems:?}");
        }
    }
}
