//! Tests of the management commands, the configuration's input forms, and its reference page.

mod clients;
pub(crate) mod configuration;
mod help;
mod identity;
mod lines;
mod messages;
mod pub_sub;
mod reference;
mod schemas;
mod tls;
mod topology;
mod troubleshooting;
mod usage;

use std::io::Write as _;
use std::process::{Command, Stdio};

use harness::Gateway;
use harness::gateway::binary;
use serde_json::Value;

/// Runs client commands against one server. Arguments are separated by spaces.
#[derive(Clone)]
struct Cli {
    env: Vec<(&'static str, String)>,
    stdin: Vec<u8>,
}

impl Cli {
    fn new(gateway: &Gateway) -> Self {
        Self { env: vec![("FRAMEGATE_URL", gateway.address("http"))], stdin: Vec::new() }
    }

    fn env(&self, name: &'static str, value: &str) -> Self {
        Self { env: [&self.env[..], &[(name, value.to_owned())]].concat(), ..self.clone() }
    }

    fn login(&self, user: &str, password: &str) -> Self {
        self.env("FRAMEGATE_USER", user).env("FRAMEGATE_PASSWORD", password)
    }

    fn stdin(&self, input: impl AsRef<[u8]>) -> Self {
        Self { stdin: input.as_ref().to_vec(), ..self.clone() }
    }

    /// Returns the exit code, standard output and standard error.
    fn run(&self, line: &str) -> (Option<i32>, String, String) {
        let mut child = Command::new(binary())
            .args(line.split(' '))
            .env_clear()
            .envs(self.env.iter().cloned())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the binary starts");
        // A command may exit without reading its input.
        let mut stdin = child.stdin.take().expect("a pipe");
        let output = std::thread::scope(|scope| {
            scope.spawn(move || stdin.write_all(&self.stdin));
            child.wait_with_output().expect("the command ends")
        });
        let text = |bytes| String::from_utf8(bytes).expect("UTF-8");
        (output.status.code(), text(output.stdout), text(output.stderr))
    }

    /// Runs a command that must succeed, and returns its output.
    #[track_caller]
    fn ok(&self, line: &str) -> String {
        let (code, stdout, stderr) = self.run(line);
        assert_eq!(code, Some(0), "{line}: {stderr}");
        stdout
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.ok(&format!("{line} --json"))).expect("one JSON document")
    }

    /// Asserts that a command prints a line that starts with the words of `expected`.
    #[track_caller]
    fn prints(&self, line: &str, expected: &str) {
        let output = self.ok(line);
        let words = |line: &str| Vec::from_iter(line.split_whitespace()).join(" ") + " ";
        assert!(output.lines().any(|line| words(line).starts_with(&words(expected))), "{line}:\n{output}");
    }

    /// Asserts that a command exits with `code` and an error that contains `expected`.
    #[track_caller]
    fn fails(&self, line: &str, code: i32, expected: &str) {
        let (actual, _, stderr) = self.run(line);
        assert!(actual == Some(code) && stderr.contains(expected), "{line}: {actual:?} {stderr}");
    }
}

/// Returns one member of each element of a JSON array.
fn column(rows: &Value, member: &str) -> Vec<Value> {
    rows.as_array().expect("an array").iter().map(|row| row[member].clone()).collect()
}
