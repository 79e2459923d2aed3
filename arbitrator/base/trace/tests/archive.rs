//! Tests the filtering of recordings that are exported in a report.

use tierce_trace::{Entry, Recorder, RecorderOptions, ReportArchive, Value};

#[test]
fn exported_recordings_contain_only_entries_that_pass_filter() {
    let dir = tempfile::tempdir().unwrap();
    for (process, tenants) in
        [("arbitrator@1", ["acme", "other", "acme"]), ("agent@x", ["other"; 3])]
    {
        let recorder = Recorder::create(RecorderOptions::new(process, dir.path())).unwrap();
        for tenant in tenants {
            recorder.record("alarm", &[("tenant", tenant.into()), ("text", "a text".into())]);
        }
    }
    // Anyone with write access can plant a FIFO, which must not block the export.
    nix::unistd::mkfifo(&dir.path().join("pipe.tfr"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    let is_acme = |e: &Entry| e.field_value("tenant").and_then(Value::as_str) == Some("acme");
    let mut archive = ReportArchive::default();
    archive.add_recordings(&[("recorder", dir.path())], &|_, _| true, &is_acme);
    let names: Vec<&str> = archive.files().map(|(name, _)| name).collect();
    assert_eq!(names, ["recorder/arbitrator@1.tfr"]);
    let (recordings, unreadable) = archive.parse_recordings();
    assert!(unreadable.is_empty());
    assert_eq!(recordings[0].entries.len(), 2);
    let contains_bytes =
        |text: &[u8]| archive.files().any(|(_, f)| f.windows(text.len()).any(|w| w == text));
    assert!(contains_bytes(b"acme") && !contains_bytes(b"other"));

    let mut unfiltered = ReportArchive::default();
    unfiltered.add_recordings(&[("recorder", dir.path())], &|_, _| true, &|_| true);
    assert_eq!(unfiltered.parse_recordings().0.len(), 2);
}
