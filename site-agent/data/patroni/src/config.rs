//! Reads Patroni's own configuration file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde_saphyr::{DuplicateKeyPolicy, MergeKeyPolicy};
use tierce_driver_api::{Context as _, Result, anyhow};

pub(crate) const BASE_CONFIG_FILE: &str = "postgresql.base.conf";

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct PatroniConfig {
    name: String,
    restapi: ApiAccess,
    ctl: ApiAccess,
    /// Untyped, because an unexpected form must not make the file invalid.
    etcd3: serde_json::Value,
    watchdog: serde_json::Value,
    postgresql: PostgresqlSection,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ApiAccess {
    pub(crate) authentication: Option<Credentials>,
    #[serde(alias = "cacert")]
    pub(crate) cafile: Option<PathBuf>,
    pub(crate) certfile: Option<PathBuf>,
    pub(crate) keyfile: Option<PathBuf>,
    insecure: Flag,
}

impl ApiAccess {
    pub(crate) fn is_insecure(&self) -> bool {
        self.insecure.value() == Some(true)
    }
}

#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Credentials {
    pub(crate) username: String,
    pub(crate) password: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct PostgresqlSection {
    config_dir: Option<PathBuf>,
    custom_conf: Option<PathBuf>,
    pre_promote: String,
    use_pg_rewind: Flag,
    remove_data_directory_on_diverged_timelines: Flag,
    authentication: BTreeMap<String, BTreeMap<String, Option<String>>>,
}

/// A setting that may be absent. Its text is not a Boolean: Python takes `"false"` as true.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(transparent)]
struct Flag(serde_json::Value);

impl Flag {
    fn value(&self) -> Option<bool> {
        self.0.as_bool()
    }
}

impl PatroniConfig {
    pub(crate) fn load(file: &Path) -> Result<Self> {
        let text = std::fs::read(file).map_err(Into::into);
        text.and_then(|text| Self::parse(&text))
            .with_context(|| format!("cannot read {}", file.display()))
    }

    fn parse(text: &[u8]) -> Result<Self> {
        // Patroni's parser, PyYAML, expands `<<` and keeps the last of repeated keys. The preset
        // takes only `true` and `false` as Booleans, because Python takes the text `n` as true.
        let options = serde_saphyr::serde_yaml! {
            duplicate_keys: DuplicateKeyPolicy::LastWins,
            merge_keys: MergeKeyPolicy::Merge,
        };
        // The library's message could quote a password.
        serde_saphyr::from_slice_with_options(text, options).map_err(|error| {
            anyhow!("line {} is invalid", error.location().map_or(1, |place| place.line()))
        })
    }

    /// As for `patronictl`, the section `ctl` overrides `restapi`.
    pub(crate) fn api_access(&self) -> ApiAccess {
        let (client, server) = (self.ctl.clone(), self.restapi.clone());
        ApiAccess {
            authentication: client.authentication.or(server.authentication),
            cafile: client.cafile.or(server.cafile).or(server.certfile),
            ..client
        }
    }

    /// Leaves out a URL with a login, because status shows these.
    pub(crate) fn etcd_urls(&self) -> Vec<String> {
        let section = &self.etcd3;
        let scheme = section["protocol"].as_str().unwrap_or("http");
        let port = section["port"].as_u64().unwrap_or(2379);
        let value = ["proxy", "url", "hosts", "host"].into_iter().find_map(|key| section.get(key));
        let Some(value) = value else { return Vec::new() };
        let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        let hosts =
            items.iter().filter_map(serde_json::Value::as_str).flat_map(|text| text.split(','));
        let urls = hosts.map(str::trim).filter(|host| !host.contains('@')).map(|host| {
            let (scheme, host) = host.split_once("://").unwrap_or((scheme, host));
            if host.contains(':') {
                format!("{scheme}://{host}")
            } else {
                format!("{scheme}://{host}:{port}")
            }
        });
        urls.collect()
    }

    pub(crate) fn etcd_access(&self) -> ApiAccess {
        let path = |key: &str| self.etcd3[key].as_str().map(PathBuf::from);
        ApiAccess {
            cafile: path("cacert"),
            certfile: path("cert"),
            keyfile: path("key"),
            ..ApiAccess::default()
        }
    }

    /// Patroni opens its watchdog only at a promotion, so nothing shows beforehand that it works.
    pub(crate) fn watchdog_warning(&self, file: &Path) -> Option<String> {
        let mode = self.watchdog["mode"].as_str()?.to_lowercase();
        mode.starts_with("require").then(|| {
            format!("Patroni's watchdog can refuse a promotion; set it off in {}", file.display())
        })
    }

    pub(crate) fn server_config_file(&self, data_dir: &Path) -> PathBuf {
        self.postgresql.config_dir.as_deref().unwrap_or(data_dir).join("postgresql.conf")
    }

    /// Patroni includes this file in `postgresql.conf`, and does not rewrite it.
    pub(crate) fn base_config_file(&self, data_dir: &Path) -> PathBuf {
        let custom = self.postgresql.custom_conf.as_deref();
        let name = custom.unwrap_or_else(|| Path::new(BASE_CONFIG_FILE));
        self.server_config_file(data_dir).with_file_name(name)
    }

    pub(crate) fn replication_user(&self) -> Option<&str> {
        self.postgresql.authentication.get("replication")?.get("username")?.as_deref()
    }

    /// Returns libpq's variables for `replication` or `rewind`, or else for the superuser.
    pub(crate) fn login_env(&self, purpose: &str) -> Result<Vec<(String, String)>> {
        let logins = &self.postgresql.authentication;
        let login = logins.get(purpose).filter(|login| !login.is_empty());
        let login = login.or(logins.get("superuser"));
        let login = login.context("Patroni's file has no postgresql.authentication")?;
        let variables = login.iter().filter_map(|(key, value)| {
            let name = key.replace("username", "user").replace('_', "").to_uppercase();
            Some((format!("PG{name}"), value.clone()?))
        });
        Ok(variables.collect())
    }

    /// Lists what makes a promotion unsafe, worst first. `file` is the path of this configuration.
    pub(crate) fn problems(
        &self,
        file: &Path,
        directory: &Path,
        copy: &str,
        is_executable: impl Fn(&str) -> bool,
    ) -> Vec<String> {
        let (section, file) = (&self.postgresql, file.display());
        let mut problems = Vec::new();
        let arguments = format!("{file} {}", directory.display());
        let is_guarded =
            section.pre_promote.trim().split_once(' ').is_some_and(|(script, rest)| {
                let is_shipped = script.starts_with('/') && script.ends_with("pre-promote");
                is_shipped && rest == arguments && is_executable(script)
            });
        if !is_guarded {
            problems.push(format!(
                "Patroni can promote without the ticket; {file} needs \
                 pre_promote: /PATH/pre-promote {arguments}"
            ));
        }
        // Patroni would not save the copy's own writes (D7). Only a local value overrides etcd's.
        let removal = &section.remove_data_directory_on_diverged_timelines;
        for (key, flag) in [
            ("use_pg_rewind", &section.use_pg_rewind),
            ("remove_data_directory_on_diverged_timelines", removal),
        ] {
            if flag.value() != Some(false) {
                problems.push(format!("{file} needs {key}: false"));
            }
        }
        if self.name != copy {
            problems.push(format!("{file} needs name: {copy}"));
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const SAMPLE: &str = "name: rome
restapi: {cafile: /server-ca, certfile: /server, authentication: {username: u, password: p}}
ctl: {cacert: /ca}
postgresql:
  pre_promote: '/pre-promote /p.yml /data' # quoted
  use_pg_rewind: false
  remove_data_directory_on_diverged_timelines: false
  authentication:
    superuser: {username: postgres, password: 123, channel_binding: require, sslmode: }
";

    fn problems(config: &PatroniConfig) -> Vec<String> {
        config.problems("/p.yml".as_ref(), "/data".as_ref(), "rome", |path| path == "/pre-promote")
    }

    #[test]
    fn each_unsafe_setting_is_a_problem() {
        for (old, new, expected) in [
            ("pre_promote", "#pre_promote", "without the ticket"),
            ("/data", "/other", "without the ticket"),
            ("'/pre", "'/missing/pre", "without the ticket"),
            ("  use_pg_rewind: false\n", "", "use_pg_rewind: false"),
            ("rewind: false", "rewind: 'false'", "use_pg_rewind: false"),
            ("rewind: false", "rewind: n", "use_pg_rewind: false"),
            ("rewind: false", "rewind: false\n  use_pg_rewind: true", "use_pg_rewind: false"),
            ("timelines: false", "timelines: true", "timelines: false"),
            ("rome", "paris", "name: rome"),
        ] {
            let found =
                problems(&PatroniConfig::parse(SAMPLE.replace(old, new).as_bytes()).unwrap());
            assert_matches!(&found[..], [one] if one.contains(expected), "{new}: {found:?}");
        }
    }

    #[test]
    fn only_a_required_watchdog_warns() {
        for (mode, warns) in [("required", true), ("Require", true), ("off", false), ("0", false)] {
            let config = PatroniConfig::parse(format!("watchdog: {{mode: {mode}}}").as_bytes());
            assert_eq!(config.unwrap().watchdog_warning("f".as_ref()).is_some(), warns, "{mode}");
        }
    }

    #[test]
    fn etcd_hosts_are_a_list_or_a_text() {
        for text in ["etcd3: {hosts: 'a, b:1'}", "etcd3: {hosts: [a, 'http://b:1']}"] {
            let urls = PatroniConfig::parse(text.as_bytes()).unwrap().etcd_urls();
            assert_eq!(urls, ["http://a:2379", "http://b:1"]);
        }
    }

    #[test]
    fn logins_have_the_fallbacks_of_patroni() {
        let config = PatroniConfig::parse(SAMPLE.as_bytes()).unwrap();
        let env = [("PGCHANNELBINDING", "require"), ("PGPASSWORD", "123"), ("PGUSER", "postgres")];
        assert_eq!(config.login_env("rewind").unwrap(), env.map(|(k, v)| (k.into(), v.into())));
        let access = config.api_access();
        assert_eq!((access.cafile, access.certfile), (Some("/ca".into()), None));
        assert_eq!(access.authentication.unwrap().password, "p");
    }

    #[test]
    fn login_can_merge_another_one() {
        let text = SAMPLE.replace("superuser:", "superuser: &login")
            + "    rewind: {<<: *login, username: rewinder}\n";
        let env = PatroniConfig::parse(text.as_bytes()).unwrap().login_env("rewind").unwrap();
        assert!(env.contains(&("PGUSER".into(), "rewinder".into())), "{env:?}");
        assert!(env.contains(&("PGPASSWORD".into(), "123".into())), "{env:?}");
    }

    #[test]
    fn passwords_keep_their_spelling() {
        for password in ["0123", "1.50", "1e3", "no", "a#b", "x:y", "${HOME}"] {
            let text =
                format!("ctl:\n  authentication:\n    username: u\n    password: {password}");
            let access = PatroniConfig::parse(text.as_bytes()).unwrap().api_access();
            assert_eq!(access.authentication.unwrap().password, password);
        }
    }

    #[test]
    fn empty_sections_are_valid() {
        for text in ["", "ctl:\npostgresql:\n  pre_promote:\n  authentication:\n    rewind:\n"] {
            PatroniConfig::parse(text.as_bytes()).unwrap();
        }
    }

    #[test]
    fn fuzzed_patroni_file_is_never_quoted() {
        bolero::check!().for_each(|bytes: &[u8]| {
            for input in tierce_tests::fuzz::raw_and_mutated(&[SAMPLE.into()], bytes) {
                match PatroniConfig::parse(&input) {
                    Ok(config) => drop((problems(&config), config.login_env("rewind"))),
                    Err(error) => assert!(!format!("{error:#}").contains("postgres")),
                }
            }
        });
    }
}
