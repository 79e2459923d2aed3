//! `tierce doctor` on a machine whose agent does not run.

use std::fs;

use tierce_tests::stores::control_file_with_version;

use super::loopback::lone_site_config;
use super::support::run_tierce_at;

#[test]
fn unknown_store_format_is_reported_first() {
    for (store_dir, file) in [("store", "control.0"), ("index", "format-99")] {
        let dir = tempfile::tempdir().unwrap();
        let (config, store_dir) = (dir.path().join("agent.toml"), dir.path().join(store_dir));
        fs::write(&config, lone_site_config(dir.path(), "")).unwrap();
        fs::create_dir(&store_dir).unwrap();
        fs::write(store_dir.join(file), control_file_with_version(99)).unwrap();

        let arguments = ["doctor", "--config", config.to_str().unwrap(), "-o", "json"];
        let run = run_tierce_at(&dir.path().join("control.sock"), &arguments);
        assert_eq!(run.exit_code, 102, "{run:#?}");
        let first = &run.parse_json()["checks"][0];
        assert!(first["text"].to_string().contains("format 99"), "{run:#?}");
        assert!(first["next"].to_string().contains("run the release that wrote it"), "{run:#?}");
        assert!(!run.stdout.contains("start it, or"), "{run:#?}");
    }
}
