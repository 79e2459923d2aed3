//! Fixtures for each routing daemon, configured with `required_config_lines` and one neighbour.

use std::sync::Mutex;

use tierce_routing_daemons::frr::commands::vrf_argument;
use tierce_routing_daemons::{
    BirdSettings, DaemonSettings, ExaBgpSettings, FrrSettings, GoBgpSettings, IpNet,
    RoutingProtocol,
};
use tierce_tests::wait::wait_for;

use super::lab::{DaemonProcess, Lab, WAIT_TIMEOUT};

pub(crate) const SERVICE_V4: &str = "192.0.2.10/32";
pub(crate) const SERVICE_V6: &str = "2001:db8::10/128";

pub(crate) struct SiteDaemon<'a> {
    pub(crate) daemon_settings: DaemonSettings,
    lab: &'a Lab,
    name: &'static str,
    command: Vec<String>,
    process: Mutex<Option<DaemonProcess>>,
    zebra: Option<DaemonProcess>,
}

pub(crate) fn parse_prefix(text: &str) -> IpNet {
    text.parse().unwrap()
}

impl<'a> SiteDaemon<'a> {
    fn new(lab: &'a Lab, daemon: DaemonSettings, name: &'static str, command: Vec<String>) -> Self {
        Self { daemon_settings: daemon, lab, name, command, process: Mutex::new(None), zebra: None }
    }

    pub(crate) fn kill_zebra(&self) {
        self.zebra.as_ref().unwrap().send_signal(nix::sys::signal::Signal::SIGKILL);
    }

    pub(crate) fn start(&self) {
        // Remove the socket that an earlier gobgpd has left behind, because gobgpd does not start
        // while it exists.
        let _ = std::fs::remove_file(self.lab.file_path("gobgp.sock"));
        *self.process.lock().unwrap() = Some(self.lab.spawn_at_site(self.name, &self.command));
    }

    pub(crate) fn stop(&self) {
        self.process.lock().unwrap().take().unwrap().stop();
    }

    pub(crate) fn send_signal(&self, signal: nix::sys::signal::Signal) {
        self.process.lock().unwrap().as_ref().unwrap().send_signal(signal);
    }

    /// `options` are inserted into BIRD's `protocol bgp` block. They are ignored for OSPF.
    pub(crate) fn bird(lab: &'a Lab, protocol: RoutingProtocol, options: &str) -> Self {
        let daemon = DaemonSettings::Bird(BirdSettings {
            socket: lab.file_path("site.ctl"),
            protocol,
            vrf: lab.vrf.clone(),
            ..BirdSettings::default()
        });
        let required = [SERVICE_V4, SERVICE_V6]
            .map(|service| daemon.required_config_lines(parse_prefix(service)));
        let mut config = build_bird_config(&required.concat(), protocol, options);
        if let Some(vrf) = &lab.vrf {
            config = format!("ipv4 table {vrf}4;\nipv6 table {vrf}6;\n{config}").replace(
                " ipv4 { import none;",
                &format!(" vrf \"{vrf}\"; ipv4 {{ table {vrf}4; import none;"),
            );
        }
        lab.write_file("site.conf", &config);
        Self::new(lab, daemon, "site", lab.bird_command("site"))
    }

    /// Omits the lines of `required_config_lines`.
    pub(crate) fn unconfigured_bird(lab: &'a Lab) -> Self {
        let daemon = DaemonSettings::Bird(BirdSettings {
            socket: lab.file_path("site.ctl"),
            ..BirdSettings::default()
        });
        let kernel = "protocol kernel { ipv4 { export all; }; }";
        lab.write_file(
            "site.conf",
            &format!("router id 10.9.0.1;\nprotocol device {{}}\n{kernel}\n"),
        );
        Self::new(lab, daemon, "site", lab.bird_command("site"))
    }

    /// Unless `options` is empty, it replaces the lines of `required_config_lines`, so bgpd has no
    /// outbound policy.
    pub(crate) fn frr_bgp(lab: &'a Lab, options: &str) -> Self {
        let daemon = add_addresses_and_build_frr_settings(lab, RoutingProtocol::Bgp);
        let vrf = vrf_argument(lab.vrf.as_deref());
        let base = format!(
            "router bgp 65001{vrf}\n bgp router-id 10.9.0.1\n neighbor 10.9.0.2 remote-as 65000\n \
             neighbor 10.9.0.2 timers connect 1\nexit\n"
        );
        let required = [SERVICE_V4, SERVICE_V6]
            .map(|service| daemon.required_config_lines(parse_prefix(service)));
        let required =
            required.concat().replace("UPSTREAM ", "10.9.0.2 ").replace("LOCAL-AS", "65001");
        let rest = if options.is_empty() { &required } else { options };
        lab.write_file("bgpd.conf", &format!("{base}{rest}"));
        Self {
            zebra: Some(start_zebra(lab)),
            ..Self::new(lab, daemon, "bgpd", frr_command(lab, "bgpd"))
        }
    }

    /// `options` are appended to `ospfd.conf`.
    pub(crate) fn frr_ospf(lab: &'a Lab, options: &str) -> Self {
        let daemon = add_addresses_and_build_frr_settings(lab, RoutingProtocol::Ospf);
        let vrf = vrf_argument(lab.vrf.as_deref());
        let base = format!(
            "interface eth0\n ip ospf area 0\n ip ospf network point-to-point\n \
             ip ospf hello-interval 1\n ip ospf dead-interval 4\n \
             ip ospf retransmit-interval 1\nexit\nrouter ospf{vrf}\n \
             ospf router-id 10.9.0.1\nexit\n"
        );
        let required = daemon.required_config_lines(parse_prefix(SERVICE_V4));
        lab.write_file("ospfd.conf", &format!("{base}{required}{options}"));
        let command = frr_command(lab, "ospfd");
        Self { zebra: Some(start_zebra(lab)), ..Self::new(lab, daemon, "ospfd", command) }
    }

    /// Runs ospf6d without ospfd.
    pub(crate) fn frr_ospf_v3(lab: &'a Lab) -> Self {
        let daemon = add_addresses_and_build_frr_settings(lab, RoutingProtocol::Ospf);
        let vrf = vrf_argument(lab.vrf.as_deref());
        let base = format!(
            "router ospf6{vrf}\n ospf6 router-id 10.9.0.1\nexit\ninterface eth0\n \
             ipv6 ospf6 area 0\n ipv6 ospf6 network point-to-point\n ipv6 ospf6 hello-interval 1\n \
             ipv6 ospf6 dead-interval 4\n ipv6 ospf6 retransmit-interval 1\nexit\n"
        );
        let required = daemon.required_config_lines(parse_prefix(SERVICE_V6));
        lab.write_file("ospf6d.conf", &format!("{base}{required}"));
        let command = frr_command(lab, "ospf6d");
        Self { zebra: Some(start_zebra(lab)), ..Self::new(lab, daemon, "ospf6d", command) }
    }

    /// `options` are appended to the neighbour's section of `gobgp.toml`.
    pub(crate) fn gobgp(lab: &'a Lab, options: &str) -> Self {
        let api = format!("unix://{}", lab.file_path("gobgp.sock").display());
        let daemon = DaemonSettings::GoBgp(GoBgpSettings { api_url: api.clone() });
        let base = "[global.config]\n  as = 65001\n  router-id = \"10.9.0.1\"\n";
        let ipv6_family = "  [[neighbors.afi-safis]]\n    [neighbors.afi-safis.config]\n      \
            afi-safi-name = \"ipv6-unicast\"\n";
        let required =
            daemon.required_config_lines(parse_prefix(SERVICE_V4)).replace("UPSTREAM", "10.9.0.2");
        let config =
            lab.write_file("gobgp.toml", &format!("{base}{required}{ipv6_family}{options}"));
        let command = ["/usr/bin/gobgpd", "--pprof-disable", "--api-hosts", &api, "-f", &config];
        Self::new(lab, daemon, "gobgpd", command.map(str::to_owned).into())
    }

    /// Stays in the state that every gobgpd has before it applies its configuration file.
    pub(crate) fn unconfigured_gobgp(lab: &'a Lab) -> Self {
        let mut site = Self::gobgp(lab, "");
        site.command = site.command.into_iter().take_while(|argument| argument != "-f").collect();
        site
    }

    /// `options` are inserted into the `neighbor` block of `exabgp.conf`.
    pub(crate) fn exabgp(lab: &'a Lab, options: &str) -> Self {
        std::fs::create_dir(lab.file_path("run")).unwrap();
        for pipe in ["run/lab.in", "run/lab.out"] {
            let mode = nix::sys::stat::Mode::from_bits_truncate(0o600);
            nix::unistd::mkfifo(&lab.file_path(pipe), mode).unwrap();
        }
        let daemon =
            DaemonSettings::ExaBgp(ExaBgpSettings { pipe_path_prefix: lab.file_path("run/lab") });
        let required =
            daemon.required_config_lines(parse_prefix(SERVICE_V4)).replace("UPSTREAM", "10.9.0.2");
        let required = required.replace("ROUTER", "10.9.0.1").replace("ADDRESS", "10.9.0.1");
        let both = format!("ipv4 unicast; ipv6 unicast; }}\n {options}");
        let config = lab.write_file("exabgp.conf", &required.replace("ipv4 unicast; }", &both));
        let root = lab.file_path("").display().to_string();
        let env_vars = ["exabgp_api_pipename=lab", "exabgp_daemon_user=root"];
        let program = ["/usr/sbin/exabgp", "--root", &root, &config];
        let command = ["/usr/bin/env"].iter().chain(&env_vars).chain(&program);
        Self::new(lab, daemon, "exabgp", command.map(|arg| (*arg).to_owned()).collect())
    }
}

/// Includes the export filters that `required_config_lines` leaves to the operator.
fn build_bird_config(required: &str, protocol: RoutingProtocol, options: &str) -> String {
    let filter = |name: &str, metric: &str| {
        format!(
            "export filter {{ if proto = \"{name}_kernel\" then {{ {metric} = krt_window; accept; \
             }} reject; }};"
        )
    };
    let export_protocol = match protocol {
        RoutingProtocol::Bgp => format!(
            "protocol bgp upstream {{\n local 10.9.0.1 as 65001; neighbor 10.9.0.2 as 65000;\n \
             connect delay time 1; connect retry time 1; error wait time 1, 1;\n {options}\n \
             ipv4 {{ import none; {} }};\n ipv6 {{ import none; {} }};\n}}\n",
            filter("tierce4", "bgp_med"),
            filter("tierce6", "bgp_med")
        ),
        RoutingProtocol::Ospf => [(2, 4), (3, 6)]
            .map(|(version, family)| {
                format!(
                    "protocol ospf v{version} inner{family} {{\n tick 1; ipv{family} {{ {} }};\n \
             area 0 {{ interface \"eth0\" {{ type ptp; hello 1; dead 4; retransmit 2; }}; }};\n\
             }}\n",
                    filter(&format!("tierce{family}"), "ospf_metric2")
                )
            })
            .concat(),
    };
    format!(
        "router id 10.9.0.1;\nprotocol device {{}}\nprotocol direct {{ ipv4; ipv6; }}\n{required}\
         protocol kernel {{ ipv4 {{ export filter {{\n \
         if proto = \"tierce4_kernel\" then reject; accept; }}; }}; }}\n{export_protocol}"
    )
}

fn add_addresses_and_build_frr_settings(lab: &Lab, protocol: RoutingProtocol) -> DaemonSettings {
    for address in [SERVICE_V4, SERVICE_V6] {
        let device = lab.vrf.as_deref().unwrap_or("lo");
        lab.site_namespace.run_ip(&["address", "add", address, "dev", device]).unwrap();
    }
    DaemonSettings::Frr(FrrSettings {
        socket_dir: lab.file_path(""),
        protocol,
        vrf: lab.vrf.clone(),
        ..FrrSettings::default()
    })
}

/// bgpd and ospfd need zebra, because they learn the interface addresses from it.
fn start_zebra(lab: &Lab) -> DaemonProcess {
    lab.write_file("zebra.conf", "hostname site\n");
    let zebra = lab.spawn_at_site("zebra", &frr_command(lab, "zebra"));
    // A daemon that does not find zebra's socket retries only after 10 s.
    wait_for("zebra listens", WAIT_TIMEOUT, || lab.file_path("zserv.api").exists());
    zebra
}

fn frr_command(lab: &Lab, name: &str) -> Vec<String> {
    let file = |file_name: &str| lab.file_path(file_name).display().to_string();
    vec![
        format!("/usr/lib/frr/{name}"),
        "--log=stdout".to_owned(),
        format!("--config_file={}", file(&format!("{name}.conf"))),
        format!("--pid_file={}", file(&format!("{name}.pid"))),
        format!("--socket={}", file("zserv.api")),
        format!("--vty_socket={}", file("")),
        "--vty_port=0".to_owned(),
    ]
}
