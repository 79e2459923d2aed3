//! Command output: data goes to stdout as text, JSON or YAML, and messages go to stderr.

use std::ffi::OsString;
use std::io::{ErrorKind, IsTerminal as _, Write as _};
use std::process::ExitCode;

use clap::ValueEnum;
use serde::Serialize;
use serde_json::{Value, json};
use tierce_api::control::API_VERSION;
use tierce_remedy::remedy;

use crate::failure::Failure;
use crate::{codes, yaml};

/// The output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Text and tables.
    #[default]
    Table,
    /// Tables with more details, for wide screens.
    Wide,
    /// JSON, for scripts.
    Json,
    /// YAML, with the same content as JSON.
    Yaml,
    /// JUnit XML, for CI servers (`drill report` only).
    Junit,
    /// A self-contained web page (`drill report` only).
    Html,
}

/// Scans `args` for `-o` without clap, so that a parse error is also reported in the requested
/// format.
pub fn find_output_format_in_args(args: &[OsString]) -> Format {
    let strings: Vec<_> = args.iter().map(|a| a.to_string_lossy()).collect();
    let joined = strings
        .iter()
        .filter_map(|w| ["--output=", "-o=", "-o"].iter().find_map(|o| w.strip_prefix(o)));
    let separate = strings.windows(2).filter(|p| matches!(p[0].as_ref(), "-o" | "--output"));
    let mut values = joined.chain(separate.map(|p| p[1].as_ref()));
    values.find_map(|value| Format::from_str(value, false).ok()).unwrap_or_default()
}

/// Writes results and errors in the format selected with `-o`.
#[derive(Clone, Copy, Debug)]
pub struct Printer {
    format: Format,
    use_colour: bool,
}

impl Printer {
    /// Enables colour only if stdout is a terminal, `TERM` is not `dumb` and `NO_COLOR` is unset or
    /// empty (<https://no-color.org>).
    pub fn new(format: Format) -> Self {
        let is_colour_disabled = std::env::var_os("NO_COLOR").is_some_and(|v| !v.is_empty())
            || std::env::var_os("TERM").is_some_and(|t| t == "dumb");
        Self { format, use_colour: !is_colour_disabled && std::io::stdout().is_terminal() }
    }

    pub fn output_format(self) -> Format {
        self.format
    }

    /// True for JSON and YAML.
    pub fn is_machine_readable(self) -> bool {
        matches!(self.format, Format::Json | Format::Yaml)
    }

    pub fn is_wide(self) -> bool {
        self.format == Format::Wide
    }

    pub fn uses_colour(self) -> bool {
        self.use_colour
    }

    /// Writes `text` unchanged to stdout, and flushes.
    ///
    /// # Errors
    ///
    /// Fails if stdout cannot be written. A broken pipe yields a silent failure.
    pub fn print(self, text: &str) -> Result<(), Failure> {
        let mut stdout = std::io::stdout().lock();
        match stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()) {
            Ok(()) => Ok(()),
            Err(e) if e.kind() == ErrorKind::BrokenPipe => Err(Failure::closed_pipe()),
            Err(e) => Err(Failure::new(
                codes::ERROR,
                format!("stdout cannot be written: {e}"),
                "the output is incomplete",
                remedy!("df, ls -l /proc/self/fd/1"),
                remedy!("redirect the output elsewhere"),
            )),
        }
    }

    /// Writes `text` and a newline to stdout.
    ///
    /// # Errors
    ///
    /// Fails if stdout cannot be written.
    pub fn print_line(self, text: &str) -> Result<(), Failure> {
        self.print(&format!("{text}\n"))
    }

    /// Prints `view` as indented JSON or as YAML, with an added `apiVersion`.
    ///
    /// # Errors
    ///
    /// Fails if `view` cannot be serialized or stdout cannot be written.
    pub fn print_serialized<T: Serialize>(self, view: &T) -> Result<(), Failure> {
        let value = with_api_version(view)?;
        if self.format == Format::Yaml {
            return self.print(&yaml::format_document(&value));
        }
        self.print(&format!("{value:#}\n"))
    }

    /// Prints `view` as one line of JSON or one YAML document, with an added `apiVersion`.
    ///
    /// # Errors
    ///
    /// Fails if `view` cannot be serialized or stdout cannot be written.
    pub fn print_stream_item<T: Serialize>(self, view: &T) -> Result<(), Failure> {
        let value = with_api_version(view)?;
        if self.format == Format::Yaml {
            return self.print(&yaml::format_document(&value));
        }
        self.print(&format!("{value}\n"))
    }

    /// Prints `failure` to stderr, and also to stdout in machine-readable formats. A silent failure
    /// only sets the exit code.
    pub fn report_failure(self, failure: &Failure) -> ExitCode {
        if !failure.is_silent {
            failure.print_to_stderr();
            if self.is_machine_readable() {
                let _ = self.print_serialized(&*failure.view);
            }
        }
        ExitCode::from(failure.view.exit_code)
    }
}

fn serialization_failure(error: &dyn std::error::Error) -> Failure {
    Failure::new(
        codes::ERROR,
        format!("the output cannot be written in this format: {error}"),
        "nothing was shown",
        remedy!("the same command with -o table"),
        remedy!("report this as a defect"),
    )
}

/// Serializes `view` and adds `apiVersion`. A view that is not an object is nested under `value`.
fn with_api_version<T: Serialize>(view: &T) -> Result<Value, Failure> {
    let value = serde_json::to_value(view).map_err(|e| serialization_failure(&e))?;
    Ok(match value {
        Value::Object(mut map) => {
            map.insert("apiVersion".to_owned(), json!(API_VERSION));
            Value::Object(map)
        }
        other => json!({ "apiVersion": API_VERSION, "value": other }),
    })
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "only tests")]
mod tests {
    use tierce_tests::skip::has_programs;

    use super::*;

    /// Ansible reads the output with PyYAML. That follows YAML 1.1, in which unquoted words such as
    /// `no` or `1:30` are not strings.
    #[test]
    fn yaml_stream_round_trips_through_pyyaml() {
        if !has_programs(&["/usr/lib/python3/dist-packages/yaml"]) {
            return;
        }
        let scalars = "no|on|Off|y|null|~||1:30|012|\
                     0x1f|1_000|1e3|.inf|2026-01-02|2026-01-02T03:40:00Z|\
                     =|<<|a: b|a #b|- a| a |a\nb\n|\n a|*a|it's|\"|\x1b[0m|\u{85}|\u{2028}|ü|---";
        let long = "a long  sentence ".repeat(20);
        let mut views: Vec<_> = scalars.split('|').map(|word| json!({ word: [word] })).collect();
        views.push(
            json!({ "a": [[], {}, null, true, 1e-7, 1e30, 2.0, u64::MAX, [[1]], { "b": long }] }),
        );
        let stream: String = views.iter().map(yaml::format_document).collect();
        let script = "import json, sys, yaml\n\
                      print(json.dumps(list(yaml.safe_load_all(sys.argv[1]))))";
        let mut python = std::process::Command::new("/usr/bin/python3");
        let output = python.args(["-c", script, &stream]).output().unwrap();
        assert!(output.status.success(), "{stream}{}", String::from_utf8_lossy(&output.stderr));
        assert_eq!(serde_json::from_slice::<Vec<Value>>(&output.stdout).unwrap(), views);
    }

    #[test]
    fn json_output_includes_api_version() {
        let view = Failure::new(113, "a", "b", remedy!("c"), remedy!("d")).view;
        let value = with_api_version(&view).unwrap();
        assert_eq!(value["apiVersion"], API_VERSION);
        assert_eq!(value["code"], 113);
    }

    #[test]
    fn output_format_is_detected_in_raw_args() {
        let line = |l: &str| l.split(' ').map(OsString::from).collect::<Vec<_>>();
        for with_json in
            ["tierce -o json x", "tierce x --output=json", "tierce -ojson", "t --output json"]
        {
            assert_eq!(find_output_format_in_args(&line(with_json)), Format::Json, "{with_json}");
            assert_eq!(
                find_output_format_in_args(&line(&with_json.replace("json", "yaml"))),
                Format::Yaml,
                "{with_json}"
            );
        }
        for without_json in ["tierce -o table json", "tierce json", "tierce -o"] {
            assert_eq!(
                find_output_format_in_args(&line(without_json)),
                Format::Table,
                "{without_json}"
            );
        }
    }
}
