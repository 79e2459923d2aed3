//! The `tierce-agent` binary. When invoked under the name of the `ocf:tierce:primary` resource
//! agent, it acts as that agent instead.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

use std::path::Path;
use std::process::ExitCode;

use clap::Parser as _;
use tierce_agent::primary;

fn main() -> ExitCode {
    tierce_trace::abort_on_panic();
    let mut args = std::env::args_os();
    if args.next().is_some_and(|program| Path::new(&program).ends_with(primary::PRIMARY_AGENT_TYPE))
    {
        return primary::run(&args.next().unwrap_or_default().to_string_lossy());
    }
    tierce_agent::run(tierce_agent::Cli::parse().args)
}
