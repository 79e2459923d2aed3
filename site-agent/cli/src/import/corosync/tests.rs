use super::*;
use tierce_tests::fuzz;

const TWO_NODE_CONF: &str = "# the site of Paris

totem {
    version: 2
    cluster_name: paris
    # the hosts are virtual machines
    token: 5000
    crypto_cipher: aes256
    interface {
        linknumber: 0
        knet_link_priority: 1
    }
}
nodelist {
    # rack 1
    node {
        ring0_addr: 10.0.0.1
        ring1_addr: 10.1.0.1
        name: n1
        nodeid: 1
    }
    # rack 2
    node {
        ring0_addr: 10.0.0.2
        ring1_addr: 10.1.0.2
        name: n2
        nodeid: 2
    }
}
quorum {
    provider: corosync_votequorum
    two_node: 1
    last_man_standing: 1
    device {
        model: net
        net {
            host: qnetd
        }
    }
}
logging {
    to_syslog: yes
}
";

fn args_for_node(node: Option<&str>) -> CorosyncArgs {
    let to = OutputArgs { to: None };
    CorosyncArgs {
        file: "corosync.conf".into(),
        node: node.map(str::to_owned),
        names: vec![],
        output: to,
    }
}

/// Converts for node `n1`. `names` holds (address, name) pairs.
fn convert_with_names(text: &str, names: &[(&str, &str)]) -> Result<Conversion, Failure> {
    let names = names.iter().map(|(address, name)| ((*address).to_owned(), (*name).to_owned()));
    convert_to_node_settings(
        text,
        &CorosyncArgs { names: names.collect(), ..args_for_node(Some("n1")) },
    )
}

/// Formats each node as "NAME ID ADDRESS...".
fn format_nodes(conversion: &Conversion) -> String {
    let file: NodeSettings = toml::from_str(&conversion.generated_text).unwrap();
    let format_node = |node: &tierce_cluster::settings::NodeEntry| {
        let addresses: Vec<String> = node.addresses.iter().map(|a| a.ip().to_string()).collect();
        format!("{} {} {}", node.name, node.id, addresses.join(" "))
    };
    file.nodes.iter().map(format_node).collect::<Vec<_>>().join(", ")
}

#[test]
fn two_node_two_link_config_converts() {
    let conversion = convert_to_node_settings(TWO_NODE_CONF, &args_for_node(Some("n1"))).unwrap();
    insta::assert_snapshot!(conversion.generated_text, @r#"
    node = "n1"
    folder = "/var/lib/tierce/site"
    control = "/run/tierce/site.sock"
    keys = ["/var/lib/tierce/site.key"]
    token-ms = 5000

    [[nodes]]
    name = "n1"
    id = 1
    addresses = ["10.0.0.1:5411", "10.1.0.1:5411"]

    [[nodes]]
    name = "n2"
    id = 2
    addresses = ["10.0.0.2:5411", "10.1.0.2:5411"]
    "#);
}

#[test]
fn every_key_gets_a_note_and_quorum_differences_warn() {
    let conversion = convert_to_node_settings(TWO_NODE_CONF, &args_for_node(Some("n2"))).unwrap();
    assert_eq!(
        conversion.notes.iter().filter(|f| f.line.is_some()).count(),
        TWO_NODE_CONF.matches(": ").count()
    );
    let warned: Vec<&str> =
        conversion.notes.iter().filter(|f| f.level == Warning).map(|f| f.key.as_str()).collect();
    let device = ["quorum.device.model", "quorum.device.net.host"];
    assert_eq!(warned, [&["quorum.last_man_standing"][..], &device].concat());
}

#[test]
fn invalid_input_fails_with_actionable_hint() {
    for (text, node, hint) in [
        (TWO_NODE_CONF.to_owned(), None, "one of n1, n2"),
        (TWO_NODE_CONF.to_owned(), Some("n3"), "one of n1, n2"),
        (
            TWO_NODE_CONF.replace("nodeid: 2", "").replace("token:", "transport: knet\ntoken:"),
            Some("n1"),
            "add nodeid:",
        ),
        (TWO_NODE_CONF.replace("name: n2", ""), Some("n1"), "--name 10.0.0.2=NAME"),
        (TWO_NODE_CONF.replace("nodeid: 2", "nodeid: 1"), Some("n1"), "unique name and id"),
        (TWO_NODE_CONF.replace("10.0.0.2", "localhost"), Some("n1"), "--name ADDRESS=localhost"),
        (format!("{TWO_NODE_CONF}}}"), Some("n1"), "remove the }"),
        (format!("{TWO_NODE_CONF}x {{"), Some("n1"), "close it"),
    ] {
        let e = convert_to_node_settings(&text, &args_for_node(node)).expect_err(hint);
        assert!(e.view.safer_alternative.contains(hint), "{e:?}");
    }
}

#[test]
fn node_names_and_ids_resolve_in_every_config_style() {
    let (a, b) = ("192.0.2.1", "192.0.2.2");
    let list = |one: &str, two: &str| {
        format!(
            "totem: {{\nversion: 2\n}}\nnodelist {{ # all\nnode:{{\n{one}\n}}\nnode {{\n{two}\n\
             }} # two\n}}\n"
        )
    };
    let addressed = |address: &str, id: &str| format!("ring0_addr:{address}\n{id}");
    let interface = |ring: u32, members: [&str; 2]| {
        let members = members.map(|m| format!("member {{\nmemberaddr: {m}\n}}\n")).concat();
        format!("interface {{\n{members}ringnumber: {ring}\nbindnetaddr: 192.0.2.0\n}}\n")
    };
    let multicast = "compatibility: whitetank\ntotem {\ninterface {\n\
        bindnetaddr: 192.0.2.0\nmcastaddr: 239.1.1.1\n}\n}\n";
    let names = [(a, "n1"), (b, "n2")];
    let derived_ids = "n1 3221225985 192.0.2.1, n2 3221225986 192.0.2.2";
    for (text, names, nodes) in [
        // The file has neither names nor node ids.
        (list(&addressed(a, ""), &addressed(b, "")), &names[..], derived_ids),
        (
            list(&addressed(a, "nodeid: 1"), &addressed(b, "nodeid: 2")),
            &names,
            "n1 1 192.0.2.1, n2 2 192.0.2.2",
        ),
        // Host names that resolve only inside the cluster.
        (
            list(&addressed("n1", "nodeid: 1"), &addressed("n2", "nodeid: 2")),
            &names,
            "n1 1 192.0.2.1, n2 2 192.0.2.2",
        ),
        // `--name` overrides the name in the file.
        (
            list(&addressed(a, "nodeid: 1\nname: old"), &addressed(b, "nodeid: 2\nname: n2")),
            &names[..1],
            "n1 1 192.0.2.1, n2 2 192.0.2.2",
        ),
        (multicast.to_owned(), &names, derived_ids),
        (
            multicast.replace("interface", "clear_node_high_bit: yes\ninterface"),
            &names,
            "n1 1073742337 192.0.2.1, n2 1073742338 192.0.2.2",
        ),
        (
            format!(
                "totem {{\n{}{}}}\n",
                interface(0, [a, b]),
                interface(1, ["198.51.100.1", "198.51.100.2"])
            ),
            &names,
            "n1 3221225985 192.0.2.1 198.51.100.1, n2 3221225986 192.0.2.2 198.51.100.2",
        ),
    ] {
        let conversion =
            convert_with_names(&text, names).unwrap_or_else(|e| panic!("{text}\n{e:?}"));
        assert_eq!(format_nodes(&conversion), nodes, "{text}");
        assert!(
            conversion.notes.iter().all(|f| !f.message.contains("unknown key")),
            "{conversion:?}"
        );
    }
    for (text, names, hint) in [
        (multicast.to_owned(), &names[..0], "--name ADDRESS=NAME"),
        (
            list(&addressed(a, ""), &addressed(b, "")),
            &names[..0],
            "--name 192.0.2.1=NAME --name 192.0.2.2=NAME",
        ),
        (
            list(&addressed(a, ""), &addressed(b, "")),
            &[(a, "n1"), (b, "n2"), ("192.0.2.3", "n3")],
            "192.0.2.1, 192.0.2.2",
        ),
        ("UserParameter=corosync,crm status\n".to_owned(), &names[..], "write NAME {"),
    ] {
        let e = convert_with_names(&text, names).expect_err(&text);
        assert!(e.view.safer_alternative.contains(hint), "{e:?}");
    }
}

#[test]
fn failure_detection_times_are_compared() {
    let times = |text: &str| {
        let conversion = convert_to_node_settings(text, &args_for_node(Some("n1"))).unwrap();
        conversion
            .timing_comparisons
            .iter()
            .map(|t| (t.before.as_millis(), t.after.as_millis()))
            .collect::<Vec<_>>()
    };
    assert_eq!(times(TWO_NODE_CONF), [(5_000, 5_000), (6_000, 1_000), (11_000, 5_685)]);
    let default_token = TWO_NODE_CONF.replace("token: 5000", "consensus: 4000");
    assert_eq!(times(&default_token), [(3_000, 1_600), (4_000, 320), (7_000, 1_852)]);
    let third = "node {\nring0_addr: 10.0.0.3\nname: n3\nnodeid: 3\n}\n}\nquorum {";
    let three = TWO_NODE_CONF.replace("}\nquorum {", third);
    assert_eq!(times(&three)[0], (5_650, 5_000));
}

#[test]
fn fuzzed_input_does_not_panic() {
    let files = [TWO_NODE_CONF.as_bytes().to_vec()];
    bolero::check!().for_each(|bytes: &[u8]| {
        for text in fuzz::raw_and_mutated(&files, bytes) {
            // Disable the address keys, so that the fuzzer causes no DNS lookups.
            let text = String::from_utf8_lossy(&text).replace("_addr", "_x");
            let _ = convert_to_node_settings(&text, &args_for_node(Some("n1")));
        }
    });
}

/// The resulting text is the node's settings file, not yet the keys of agent.toml.
fn convert_to_node_settings(text: &str, args: &CorosyncArgs) -> Result<Conversion, Failure> {
    super::convert_corosync_conf(text, args).map(|(conversion, _)| conversion)
}
