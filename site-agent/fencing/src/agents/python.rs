//! Runs an unmodified agent that is written in Python, with a prelude that observes it.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _};

use crate::io::process::Call;

/// The kernel reads no more of a script's first line.
const LONGEST_LINE: u64 = 256;

/// Before the prelude: Python would look for modules in the working directory.
const BEFORE: &str = "\
import os, sys
agent, arguments = sys.argv[1], sys.argv[2:]
sys.argv = [agent]
if sys.path[0] == '':
    sys.path[0] = os.path.dirname(os.path.realpath(agent))
";
const AFTER: &str = "\nimport runpy\nrunpy.run_path(agent, run_name='__main__')\n";

/// The same call with `prelude`, which finds its `arguments` in a list of that name. `None` if the
/// agent cannot be read, or is no Python script.
pub(crate) fn with_prelude(call: &Call, prelude: &str, arguments: &[&str]) -> Option<Call> {
    let mut line = String::new();
    BufReader::new(File::open(&call.program).ok()?.take(LONGEST_LINE)).read_line(&mut line).ok()?;
    let mut words = line.strip_prefix("#!").filter(|l| l.contains("python"))?.split_whitespace();
    let (program, code) = (words.next()?.into(), [BEFORE, prelude, AFTER].concat());
    let all = words.chain(["-c", &code, call.program.to_str()?]).chain(arguments.iter().copied());
    Some(Call { program, arguments: all.map(str::to_owned).collect(), ..call.clone() })
}
