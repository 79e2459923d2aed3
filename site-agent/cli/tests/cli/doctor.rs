//! `tierce doctor` on a machine whose agent does not run.

use std::fs;

use tierce_tests::stores::control_of_version;

use super::support::tierce_at;
use super::world::lone_site_config;

#[test]
fn a_store_of_an_unknown_format_is_named_as_the_cause() {
    for (folder, file) in [("store", "control.0"), ("index", "format-99")] {
        let dir = tempfile::tempdir().unwrap();
        let (config, folder) = (dir.path().join("agent.toml"), dir.path().join(folder));
        fs::write(&config, lone_site_config(dir.path(), "")).unwrap();
        fs::create_dir(&folder).unwrap();
        fs::write(folder.join(file), control_of_version(99)).unwrap();

        let arguments = ["doctor", "--config", config.to_str().unwrap(), "-o", "json"];
        let run = tierce_at(&dir.path().join("control.sock"), &arguments);
        assert_eq!(run.code, 102, "{run:#?}");
        let first = &run.json()["checks"][0];
        assert!(first["text"].to_string().contains("format 99"), "{run:#?}");
        assert!(first["next"].to_string().contains("run the release that wrote it"), "{run:#?}");
        assert!(!run.out.contains("start it, or"), "{run:#?}");
    }
}
