//! Tests what the certificate authority does when a member is removed.

use super::cluster::{AgentCluster, SITES, has_root_and_dummy_agent};
use super::requests::{
    expect_reply, is_cluster_formed, str_field, unchanged_config, wait_for_status,
};

/// Only paris is configured with the certificate authority's directory.
fn start_cluster_with_ca() -> AgentCluster {
    let mut cluster = AgentCluster::new(unchanged_config);
    cluster.replace_in_config(
        "paris",
        "profile =",
        &format!("ca = '{}'\nprofile =", cluster.temp_path("ca").display()),
    );
    for site in SITES {
        cluster.start_agent(site);
    }
    for site in SITES {
        wait_for_status(&cluster, site, "a majority", is_cluster_formed);
    }
    cluster
}

fn remove_member_via_rome(cluster: &AgentCluster, member: &str) -> String {
    let request = serde_json::json!({"ask": "remove-member", "member": member});
    str_field(&expect_reply(cluster, "rome", &request, "done"), "text").to_owned()
}

#[test]
fn ca_revokes_removed_member_but_not_readmitted_one() {
    if !has_root_and_dummy_agent() {
        return;
    }
    let mut cluster = start_cluster_with_ca();
    cluster.terminate_agent("rome");
    std::fs::remove_dir_all(cluster.temp_path("rome/store")).unwrap();
    cluster.start_agent("rome");
    let admit = serde_json::json!({"ask": "admit", "member": "rome"});
    wait_for_status(&cluster, "paris", "admission", |_| {
        cluster.control_request("paris", &admit)["reply"] == "done"
    });
    wait_for_status(&cluster, "rome", "rome is back", is_cluster_formed);
    let output = remove_member_via_rome(&cluster, "zurich");
    assert!(
        output.contains("paris revokes") && output.ends_with("all members know it"),
        "{output}"
    );
    let ca = tierce_link::Ca::open(&cluster.temp_path("ca")).unwrap();
    wait_for_status(&cluster, "paris", "only zurich is revoked", |_| {
        let all = ca.inventory().unwrap().certificates;
        all.iter().all(|c| c.is_revoked == (c.identity.name.as_str() == "zurich"))
    });
}

#[tokio::test]
async fn removing_ca_site_rotates_authority_and_locks_it_out() {
    if !has_root_and_dummy_agent() {
        return;
    }
    let cluster = start_cluster_with_ca();
    let paris =
        tierce_link::report::ReportClient::from_pki_dir(&cluster.temp_path("paris/pki")).unwrap();
    let output = remove_member_via_rome(&cluster, "paris");
    for part in ["paris has the authority's", "all members use a new authority"] {
        assert!(output.contains(part), "{output}");
    }
    let file = std::fs::read_to_string(cluster.temp_path("rome.toml")).unwrap();
    let address = file.lines().find_map(|l| l.strip_prefix("listen = ")).unwrap().trim_matches('"');
    let error = paris
        .fetch_report(tierce_link::Role::Site, &"rome".parse().unwrap(), address)
        .await
        .unwrap_err();
    assert!(error.to_string().contains("authority"), "{error}");
}
