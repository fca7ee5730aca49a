//! Locates and runs the peers and clients that `tests/bench/install` provides.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde::de::DeserializeOwned;

/// Returns the absolute path of a file or directory of an installed tool.
pub(crate) fn tool_path(tool: &str, file: &str) -> io::Result<PathBuf> {
    let tools =
        std::env::var_os("FRAMEGATE_BENCH_TOOLS").map_or_else(|| "target/bench".into(), PathBuf::from);
    let path = std::path::absolute(tools.join(tool).join(file))?;
    if path.exists() {
        return Ok(path);
    }
    Err(io::Error::other(format!("{} not found: run tests/bench/install {tool}", path.display())))
}

/// Prepares a program that is stopped after `limit`.
pub(crate) fn with_time_limit(program: &Path, limit: Duration) -> Command {
    let mut command = Command::new("timeout");
    command.args(["--foreground", &limit.as_secs().to_string()]).arg(program);
    command
}

/// Runs a command and returns its standard output.
pub(crate) fn output(command: &mut Command) -> io::Result<String> {
    let output = command.stdin(Stdio::null()).output();
    let output = output.map_err(|error| io::Error::other(format!("{command:?}: {error}")))?;
    if !output.status.success() {
        let reason = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(format!("{command:?} ended with {}: {reason}", output.status)));
    }
    String::from_utf8(output.stdout).map_err(io::Error::other)
}

/// Runs a command and parses the last line of its output as JSON.
pub(crate) fn json_output<T: DeserializeOwned>(command: &mut Command) -> io::Result<T> {
    let output = command.stderr(Stdio::inherit()).output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let parsed = text.lines().last().and_then(|line| serde_json::from_str(line).ok());
    parsed
        .filter(|_| output.status.success())
        .ok_or_else(|| io::Error::other(format!("{command:?} ended with {}: {text:?}", output.status)))
}
