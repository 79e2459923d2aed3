//! Measures the time and memory needed to parse, verify, write, diff and patch a CIB.
//!
//! `cargo run --release -p tierce-cib --example parse-speed -- FILE`

use std::time::{Duration, Instant};
use tierce_cib::version::{ChangeScope, Version};
use tierce_cib::xml::{Document, Element};
use tierce_cib::{canonical, patch, verify};

fn run_timed<T>(label: &str, call: impl FnOnce() -> T) -> T {
    let start = Instant::now();
    let result = call();
    println!("{label:>8} {:8.1} ms", duration_ms(start.elapsed()));
    result
}

fn duration_ms(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}

fn print_memory_usage(label: &str) {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let read_kib = |key: &str| {
        let line = status.lines().find(|line| line.starts_with(key));
        line.and_then(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok()).unwrap_or(0)
    };
    println!(
        "{label:>8} {:8.1} MiB now, {:.1} MiB peak",
        read_kib("VmRSS") as f64 / 1024.0,
        read_kib("VmHWM") as f64 / 1024.0
    );
}

fn main() {
    let path = std::env::args_os().nth(1).expect("usage: parse-speed FILE");
    let text = std::fs::read_to_string(path).expect("the file is readable");
    let size = text.len();
    print_memory_usage("text");
    let doc =
        run_timed("parse", || Document::parse(text)).unwrap_or_else(|error| panic!("{error}"));
    print_memory_usage("parsed");
    let elements = run_timed("walk", || doc.root().descendants().count()) + 1;
    let index = doc.tree_heap_bytes();
    println!("{size} bytes, {elements} elements, index {:.2} x text", index as f64 / size as f64);
    run_timed("write", || doc.to_xml().len());
    run_timed("digest", || canonical::patch_digest(doc.root()));
    if let Ok(report) = run_timed("verify", || verify::verify(&doc)) {
        println!("{} problems", report.problems.len());
    }
    let mut new = doc.clone();
    let last = doc.root().descendants().last().map(Element::node_id);
    new.set_attr(last.expect("an element"), "changed", "1");
    Version::from_element(doc.root())
        .expect("a version")
        .bumped(ChangeScope::Status)
        .write_to(&mut new);
    let patch = run_timed("make", || patch::diff(&doc, &new)).expect("a patch");
    let result = run_timed("apply", || patch::apply(&doc, &patch)).expect("the patch applies");
    assert_eq!(result.root().descendants().count() + 1, elements);
    run_timed("rewrite", || new.to_xml().len());
    print_memory_usage("end");
}
