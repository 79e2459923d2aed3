//! Runs an unmodified Python fence agent after a *prelude*: extra Python code that installs hooks
//! in the same interpreter to observe the agent.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _};

use crate::io::process::Invocation;

/// The kernel's limit for the `#!` line.
const MAX_SHEBANG_BYTES: u64 = 256;

/// Runs before the prelude. It replaces `sys.path[0]`, because `python -c` would import modules
/// from the working directory.
const PYTHON_SETUP_CODE: &str = "\
import os, sys
agent, arguments = sys.argv[1], sys.argv[2:]
sys.argv = [agent]
if sys.path[0] == '':
    sys.path[0] = os.path.dirname(os.path.realpath(agent))
";
const RUN_AGENT_CODE: &str = "\nimport runpy\nrunpy.run_path(agent, run_name='__main__')\n";

/// Rewrites the invocation to run the Python code `prelude` before the agent. The prelude finds
/// `arguments` in a Python list called `arguments`. Returns `None` if the agent is unreadable or
/// not a Python script.
pub(crate) fn invocation_with_prelude(
    invocation: &Invocation,
    prelude: &str,
    arguments: &[&str],
) -> Option<Invocation> {
    let mut line = String::new();
    BufReader::new(File::open(&invocation.program).ok()?.take(MAX_SHEBANG_BYTES))
        .read_line(&mut line)
        .ok()?;
    let mut interpreter =
        line.strip_prefix("#!").filter(|l| l.contains("python"))?.split_whitespace();
    let (program, code) =
        (interpreter.next()?.into(), [PYTHON_SETUP_CODE, prelude, RUN_AGENT_CODE].concat());
    let args = interpreter
        .chain(["-c", &code, invocation.program.to_str()?])
        .chain(arguments.iter().copied());
    Some(Invocation { program, arguments: args.map(str::to_owned).collect(), ..invocation.clone() })
}
