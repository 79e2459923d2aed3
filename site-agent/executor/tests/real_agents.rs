//! Runs unmodified agents from Debian's resource-agents package through the executor.

use std::process::Command;
use std::time::Duration;

use crate::common::{
    TestNode, context_with_timeout, has_resource_agents_package, is_alive, test_node_with,
    zombie_children,
};
use tierce_executor::{Action, ActionContext, ResourceSpec, Status};
use tierce_tests::skip::has_root;

fn node_with_system_agents() -> TestNode {
    test_node_with(|s| s.ocf_root = "/usr/lib/ocf".into())
}

async fn run_action(node: &TestNode, spec: &ResourceSpec, action: Action) -> Status {
    let outcome = node.executor.run(spec, action, &ActionContext::default()).await;
    eprintln!("{} {action}: {outcome}", spec.id);
    outcome.status
}

async fn assert_idempotent_start_and_stop(node: &TestNode, spec: &ResourceSpec) {
    assert_eq!(run_action(node, spec, Action::ValidateAll).await, Status::Ok);
    for _ in 0..2 {
        assert_eq!(run_action(node, spec, Action::Monitor).await, Status::NotRunning);
        assert_eq!(run_action(node, spec, Action::Stop).await, Status::Ok);
        assert_eq!(run_action(node, spec, Action::Start).await, Status::Ok);
        assert_eq!(run_action(node, spec, Action::Start).await, Status::Ok);
        assert_eq!(run_action(node, spec, Action::Monitor).await, Status::Ok);
        assert_eq!(run_action(node, spec, Action::Stop).await, Status::Ok);
    }
    assert_eq!(run_action(node, spec, Action::Monitor).await, Status::NotRunning);
    assert_eq!(zombie_children(), [] as [i32; 0]);
}

#[tokio::test]
async fn dummy_agent_starts_and_stops() {
    if !has_resource_agents_package() {
        return;
    }
    assert_idempotent_start_and_stop(
        &node_with_system_agents(),
        &ResourceSpec::new("d", "ocf:heartbeat:Dummy").unwrap(),
    )
    .await;
}

#[tokio::test]
async fn nodes_on_one_machine_have_separate_dummy_state() {
    if !has_resource_agents_package() {
        return;
    }
    let (first, second) = (node_with_system_agents(), node_with_system_agents());
    let spec = ResourceSpec::new("d", "ocf:heartbeat:Dummy").unwrap();
    assert_eq!(run_action(&first, &spec, Action::Start).await, Status::Ok);
    assert_eq!(run_action(&first, &spec, Action::Monitor).await, Status::Ok);
    assert_eq!(run_action(&second, &spec, Action::Monitor).await, Status::NotRunning);
}

#[tokio::test]
async fn delay_agent_starts_stops_and_is_killed_on_timeout() {
    if !has_resource_agents_package() {
        return;
    }
    let node = node_with_system_agents();
    let delay = |start: &str| {
        ResourceSpec::new("slow", "ocf:heartbeat:Delay")
            .unwrap()
            .with_param("startdelay", start)
            .with_param("stopdelay", "0")
            .with_param("mondelay", "0")
    };
    assert_idempotent_start_and_stop(&node, &delay("1")).await;
    let outcome = node
        .executor
        .run(&delay("600"), Action::Start, &context_with_timeout(Duration::from_secs(1)))
        .await;
    assert!(outcome.timed_out, "{outcome:?}");
    assert_eq!(outcome.status, Status::Error);
    assert!(outcome.duration < Duration::from_secs(10), "{outcome}");
    assert!(!any_process_has_env("OCF_RESKEY_startdelay=600"), "the agent's child survived");
}

fn any_process_has_env(variable: &str) -> bool {
    std::fs::read_dir("/proc").unwrap().filter_map(Result::ok).any(|e| {
        let environment = std::fs::read(e.path().join("environ")).unwrap_or_default();
        let pid = e.file_name().to_str().and_then(|n| n.parse().ok());
        pid.is_some_and(is_alive)
            && environment.split(|b| *b == 0).any(|v| v == variable.as_bytes())
    })
}

#[tokio::test]
async fn real_agent_metadata_is_not_truncated() {
    if !has_resource_agents_package() {
        return;
    }
    let node = node_with_system_agents();
    let dummy = ResourceSpec::new("d", "ocf:heartbeat:Dummy").unwrap();
    let metadata = node.executor.fetch_metadata(&dummy).await.unwrap();
    assert_eq!(metadata.name, "Dummy");
    let start = metadata.actions.iter().find(|action| action.name == "start").unwrap();
    assert_eq!(start.timeout, Some(Duration::from_secs(20)));
    let address = ResourceSpec::new("ip", "ocf:heartbeat:IPaddr2").unwrap();
    let metadata = node.executor.fetch_metadata(&address).await.unwrap();
    assert!(metadata.parameters.iter().any(|p| p.name == "ip" && p.required));
    assert!(metadata.parameters.len() > 15, "longer than the usual limit of output");
    let start = metadata.actions.iter().find(|action| action.name == "start").unwrap();
    assert_eq!(start.timeout, Some(Duration::from_secs(20)));
    let missing = ResourceSpec::new("x", "ocf:heartbeat:NoSuchThing").unwrap();
    let error = node.executor.fetch_metadata(&missing).await.unwrap_err().to_string();
    assert!(error.contains("ocf:heartbeat:NoSuchThing"), "{error}");
}

/// A network namespace with the interface `site0` at 192.0.2.1/24. It is removed when dropped.
struct NetworkNamespace(String);

impl NetworkNamespace {
    fn new() -> Self {
        let namespace = Self(format!("tierce-exec-{}", std::process::id()));
        namespace.run_ip_command(&["netns", "add", &namespace.0]);
        namespace.run_ip_command(&[
            "-n",
            &namespace.0,
            "link",
            "add",
            "site0",
            "type",
            "veth",
            "peer",
            "name",
            "peer0",
        ]);
        for link in ["lo", "site0", "peer0"] {
            namespace.run_ip_command(&["-n", &namespace.0, "link", "set", link, "up"]);
        }
        namespace.run_ip_command(&[
            "-n",
            &namespace.0,
            "address",
            "add",
            "192.0.2.1/24",
            "dev",
            "site0",
        ]);
        namespace
    }

    fn run_ip_command(&self, args: &[&str]) -> String {
        let out = Command::new("ip").args(args).output().unwrap();
        let error = String::from_utf8_lossy(&out.stderr);
        assert!(out.status.success(), "ip {args:?} for {}: {error}", self.0);
        String::from_utf8(out.stdout).unwrap()
    }

    fn show_ipv4_addresses(&self) -> String {
        self.run_ip_command(&["-n", &self.0, "-o", "-4", "address", "show"])
    }
}

impl Drop for NetworkNamespace {
    fn drop(&mut self) {
        let _ = Command::new("ip").args(["netns", "del", &self.0]).status();
    }
}

#[tokio::test]
async fn ipaddr2_adds_and_removes_address_inside_network_namespace() {
    if !has_resource_agents_package() {
        return;
    }
    if !has_root() {
        return;
    }
    let namespace = NetworkNamespace::new();
    let node = test_node_with(|s| {
        s.ocf_root = "/usr/lib/ocf".into();
        s.netns_path = Some(format!("/run/netns/{}", namespace.0).into());
    });
    let spec = ResourceSpec::new("vip", "ocf:heartbeat:IPaddr2")
        .unwrap()
        .with_param("ip", "192.0.2.77")
        .with_param("nic", "site0")
        .with_param("cidr_netmask", "24")
        .with_param("arp_count", "1");
    assert_eq!(run_action(&node, &spec, Action::Start).await, Status::Ok);
    assert!(
        namespace.show_ipv4_addresses().contains("192.0.2.77/24"),
        "{}",
        namespace.show_ipv4_addresses()
    );
    let host_addresses = Command::new("ip").args(["-o", "-4", "address", "show"]).output().unwrap();
    let host_addresses = String::from_utf8_lossy(&host_addresses.stdout).into_owned();
    assert!(
        !host_addresses.contains("192.0.2.77"),
        "the address leaked out of the namespace: {host_addresses}"
    );
    assert_eq!(run_action(&node, &spec, Action::Stop).await, Status::Ok);
    assert!(!namespace.show_ipv4_addresses().contains("192.0.2.77"));
    assert_idempotent_start_and_stop(&node, &spec).await;
}

#[tokio::test]
async fn missing_namespace_fails_without_running_agent() {
    let node = test_node_with(|s| s.netns_path = Some("/run/netns/tierce-no-such".into()));
    let spec = node.install_agent("Touch", "touch $dir/ran");
    let outcome = node.executor.run(&spec, Action::Start, &ActionContext::default()).await;
    assert_eq!(outcome.status, Status::Error);
    assert!(outcome.reason.contains("tierce-no-such"), "{outcome}");
    assert!(!node.temp_path("ran").exists());
}
