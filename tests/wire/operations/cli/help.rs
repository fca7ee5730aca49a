//! The groups and examples of `--help`.

use std::process::Command;

use harness::Gateway;
use harness::gateway::binary;

use super::Cli;

#[test]
fn commands_are_listed_once_in_short_groups() {
    let help = Cli { env: Vec::new(), stdin: Vec::new() }.ok("--help");
    let groups = Vec::from_iter(help.split("\n\n").filter_map(|block| block.split_once(" commands:\n")));
    let mut listed = std::collections::BTreeSet::new();
    for (heading, rows) in &groups {
        assert!(rows.lines().count() <= 12, "{heading}");
        for row in rows.lines() {
            let (name, about) = row.trim().split_once("  ").expect("a command and its description");
            assert!(listed.insert(name) && !about.is_empty(), "{row}");
        }
    }
    assert!(groups.iter().any(|(heading, rows)| *heading == "Message" && rows.contains("  pub ")), "{help}");
    let (_, others) = groups.last().expect("the other commands");
    assert_eq!(others.lines().count(), 1, "all commands but `completions` have a group: {others}");
}

#[test]
fn every_example_succeeds() {
    let gateway = Gateway::start();
    let cli = Cli::new(&gateway);
    std::fs::write(gateway.home().join("orders.jsonl"), "1\n2\n").expect("the events");
    std::fs::write(gateway.home().join("password.txt"), "s3cret\n").expect("the password");
    // `users` is last, because its example ends anonymous access.
    for command in "declare,pub,sub,,bind,move,queues,jobs,routes,policies,consumers,users".split(',') {
        let help = cli.ok(format!("{command} --help").trim());
        let (_, examples) = help.split_once("\nExamples:\n").expect(command);
        for example in examples.lines().take_while(|line| !line.is_empty()) {
            let output = Command::new("/bin/sh")
                .args(["-c", &example.replacen("framegate", "\"$0\"", 1)])
                .arg(binary())
                .current_dir(gateway.home())
                .env_clear()
                .envs(cli.env.iter().cloned())
                .output()
                .expect("the shell starts");
            assert!(output.status.success(), "{example}: {}", String::from_utf8_lossy(&output.stderr));
        }
    }
}
