//! `tierce-dump` has two jobs. In the normal kernel, it gives the crash kernel a signing key. In
//! the crash kernel, it announces the crash to the other nodes.

#![warn(clippy::disallowed_methods)]

mod announce;
mod arm;
mod identity;

use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::process::ExitCode;

/// `EX_USAGE` from `sysexits.h`.
const EXIT_USAGE: u8 = 64;

const HELP: &str = "\
tierce-dump: lets the crash kernel tell the other nodes that this node has crashed

tierce-site-node runs this program if agent.toml has [cluster.dump]. See docs/how-to/crash-dumps.md.

usage: tierce-dump arm NODE ADDRESS.. -- LOADER..    reloads the crash kernel with a new key
       tierce-dump watch NODE ADDRESS.. -- LOADER..  does that again whenever another program has
                                                     run kexec; ends with its standard input
       tierce-dump announce                          in the crash kernel: announces the crash
       tierce-dump done                              in the crash kernel: announces the dump's end

  NODE     this node's name
  ADDRESS  IP:PORT of another node's listener; port 7410 of that IP gets fence_kdump's datagrams
  LOADER   the command that reloads the crash kernel with kexec, such as: kdump-config reload

arm and watch print one line for each attempt: `key=PUBLIC_KEY`, or `error=REASON`.
exit codes: 0 done, 1 failed, 64 usage
";

fn main() -> ExitCode {
    // Abort on any panic. This repeats `tierce_trace::abort_on_panic`, because that crate is not a
    // dependency.
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        default_hook(info);
        std::process::abort();
    }));
    let argv: Vec<OsString> = std::env::args_os().collect();
    let Some((program, arguments)) = argv.split_first() else { return report_usage_error() };
    if Path::new(program).ends_with("kexec") {
        return arm::run_as_kexec(arguments);
    }
    let args: Option<Vec<&str>> = arguments.iter().map(|arg| arg.to_str()).collect();
    let result = match args.as_deref() {
        Some([command @ ("arm" | "watch"), args @ ..]) => {
            match arm::CrashKernelReloadArgs::parse(args) {
                Some(request) if *command == "arm" => {
                    return arm::print_key_or_error(arm::reload_with_new_key(&request));
                }
                Some(_) => arm::keep_key_loaded(args),
                None => return report_usage_error(),
            }
        }
        Some(["announce"]) => announce::announce_crash_forever(),
        Some(["done"]) => announce::announce_dump_end(),
        Some(["--help" | "-h"]) => {
            print!("{HELP}");
            Ok(())
        }
        Some(["--version"]) => {
            println!("tierce-dump {}", env!("CARGO_PKG_VERSION"));
            Ok(())
        }
        _ => return report_usage_error(),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn report_usage_error() -> ExitCode {
    eprintln!("error: the command line is wrong; nothing was done\ninspect: tierce-dump --help");
    ExitCode::from(EXIT_USAGE)
}

/// Returns a closure for `map_err` that prefixes the error with `action`.
fn prefix_error_with<E: std::fmt::Display>(action: &str) -> impl FnOnce(E) -> io::Error {
    move |error| io::Error::other(format!("{action}: {error}"))
}
