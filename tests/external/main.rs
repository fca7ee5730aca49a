//! Builds docs/examples/syslog outside the checkout from the packaged crates. It also links the other examples, the
//! harness's plugins, the codec of docs/operations/engines.md, and a plugin that replaces a bundled protocol. The same
//! build compiles and tests the released programs in tests/compat/documented.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use framegate_adaptor_api::DefaultListener;
use harness::lines::Lines;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace root").to_owned()
}

/// Returns the path and text of each fenced code block in `document` whose opening line has `KEY=PATH`.
fn code_blocks(document: &str, key: &str) -> Vec<(String, String)> {
    let text = fs::read_to_string(root().join(document)).expect(document);
    let mut matches = Vec::new();
    for block in text.split("\n```").filter(|b| !b.starts_with('\n')) {
        let (head, body) = block.split_once('\n').unwrap_or((block, ""));
        if let Some(path) = head.split(' ').find_map(|w| w.strip_prefix(key)?.strip_prefix('=')) {
            matches.push((path.to_owned(), format!("{body}\n")));
        }
    }
    matches
}

/// Runs a command that must succeed and returns its standard output.
fn run(command: &mut Command) -> String {
    let output = command.output().expect("the command starts");
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{command:?}:\n{stdout}\n{}", String::from_utf8_lossy(&output.stderr));
    stdout
}

/// Copies a directory with its modification times, so that cargo finds copied artifacts up to date.
fn copy(from: &Path, to: &Path, except: &[&str]) {
    fs::create_dir_all(to).expect("directory");
    let entries = fs::read_dir(from).expect("directory").flatten();
    let paths = entries.filter(|e| !except.iter().any(|name| e.file_name() == *name)).map(|e| e.path());
    run(Command::new("cp").arg("-a").args(paths).arg(to));
}

/// Copies compiled dependencies, while no other cargo process changes them.
fn copy_artifacts(from: &Path, to: &Path) {
    let lock = fs::File::open(from.join(".cargo-lock")).expect("cargo's lock file");
    lock.lock().expect("locked");
    copy(from, to, &["incremental", "examples"]);
}

fn cargo(project: &Path, target: &Path, args: &str) -> String {
    run(Command::new(env!("CARGO"))
        .args(args.split(' '))
        .current_dir(project)
        .env("CARGO_TARGET_DIR", target))
}

/// Unpacks every packaged crate into `to` and returns the `[patch]` table that selects them.
fn unpack_crates(target: &Path, to: &Path) -> String {
    let mut patch = "[patch.crates-io]\n".to_owned();
    for entry in fs::read_dir(target.join("package")).expect("packages").flatten() {
        let file = entry.file_name().into_string().expect("UTF-8");
        let Some(stem) = file.strip_suffix(".crate") else { continue };
        run(Command::new("tar").arg("-xzf").arg(entry.path()).current_dir(to));
        let path = to.join(stem);
        let (name, _version) = stem.rsplit_once('-').expect("NAME-VERSION");
        for file in ["README.md", "LICENSE"] {
            let expected = fs::read(root().join(file)).expect("file");
            assert!(fs::read(path.join(file)).is_ok_and(|actual| actual == expected), "{stem} lacks {file}");
        }
        if name == "framegate-web" {
            for file in ["docs/guides/tutorial.md", "docs/console.png", "deploy/monitoring/alerts.yml"] {
                assert!(path.join("manual").join(file).is_file(), "{stem} lacks the manual's {file}");
            }
        }
        writeln!(patch, "{name} = {{ path = {path:?} }}").expect("write failed");
    }
    patch
}

/// Writes a crate whose only dependency is the adaptor API.
fn write_crate(project: &Path, name: &str, source: &str) {
    let manifest = format!(
        "[package]\nname = \"{name}\"\nversion = \"0.1.0\"\nedition = \"2024\"\n\n\
         [dependencies]\nframegate-adaptor-api = \"0.1\"\n"
    );
    let directory = project.join(name);
    fs::create_dir_all(directory.join("src")).expect("directory");
    fs::write(directory.join("Cargo.toml"), manifest).expect("write failed");
    fs::write(directory.join("src/lib.rs"), source).expect("write failed");
}

/// Checks that `binary` accepts the documented codec in both settings, and that `other` does not.
fn assert_codec_is_selectable(binary: &Path, other: &Path, directory: &Path) {
    let engine = "[engines.main]\nkind = 'rocketmq'\nservers = ['127.0.0.1:9876']\ntopics = ['orders']\n";
    let path = directory.join("codec.toml");
    for section in ["[storage]\n", engine] {
        fs::write(&path, format!("{section}wire_codec = 'marked'\n")).expect("write failed");
        let config = run(Command::new(binary).args(["serve", "--check", "--config"]).arg(&path));
        assert!(config.contains("wire_codec = \"marked\""), "{config}");
        let output = Command::new(other).args(["serve", "--check", "--config"]).arg(&path).output();
        let output = output.expect("the command starts");
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains("wire_codec = \"marked\""), "{error}");
    }
}

/// Copies the example project, and adds the other outside plugins and the codec, so that one build tests them all.
fn write_external_project(project: &Path, patch: &str) {
    copy(&root().join("docs/examples/syslog"), project, &["target"]);
    // Its debug profile equals the workspace's, so cargo reuses compiled dependencies.
    let mut manifest = fs::read_to_string(project.join("Cargo.toml")).expect("manifest");
    for (folder, packaged) in
        [("gateway/server", "version = '0.1', features = ['rocketmq']"), ("adaptors/api", "version = '0.1'")]
    {
        let path = format!("path = \"../framegate/{folder}\"");
        assert!(manifest.contains(&path) && root().join(folder).join("Cargo.toml").exists(), "{path}");
        manifest = manifest.replace(&path, packaged);
    }
    let mut main = fs::read_to_string(project.join("src/main.rs")).expect("source");
    for name in "datagrams lines marked packets probe replacement resp sequence stateful tracker".split(' ') {
        writeln!(manifest, "[dependencies.{name}]\npath = '{name}'").expect("write failed");
        writeln!(main, "use {} as _;", name.replace('-', "_")).expect("write failed");
    }
    // This is not linked into the server, because its protocols have the names of today's examples.
    manifest.push_str("[dependencies.documented]\npath = 'documented'\n");
    copy(&root().join("tests/compat/documented"), &project.join("documented"), &[]);
    manifest.push_str(patch);
    fs::write(project.join("Cargo.toml"), manifest).expect("write failed");
    fs::write(project.join("src/main.rs"), main).expect("write failed");
    let lines = include_str!("../../docs/examples/lines.rs");
    write_crate(project, "lines", lines);
    write_crate(
        project,
        "replacement",
        &lines.replace(
            r#"name: "lines", tcp: 7000, websocket: 7001"#,
            r#"name: "stomp", tcp: 61613, websocket: 15674"#,
        ),
    );
    write_crate(project, "datagrams", include_str!("../harness/datagrams.rs"));
    write_crate(project, "packets", include_str!("../harness/packets.rs"));
    write_crate(project, "probe", include_str!("../harness/probe.rs"));
    let [(_, codec)] = &code_blocks("docs/operations/engines.md", "file")[..] else {
        panic!("expected one example")
    };
    write_crate(project, "marked", codec);
    write_crate(project, "resp", include_str!("../../docs/examples/redis.rs"));
    write_crate(project, "sequence", include_str!("../../docs/examples/sequence.rs"));
    write_crate(project, "stateful", include_str!("../harness/stateful.rs"));
    write_crate(project, "tracker", include_str!("../../docs/examples/tracker.rs"));
    fs::copy(root().join("Cargo.lock"), project.join("Cargo.lock")).expect("copied");
}

/// Kills a server when the test ends.
struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn assert_redis_delivers(address: &str) {
    let [mut subscriber, mut publisher] = [address; 2].map(Lines::open);
    let expect = |client: &mut Lines, lines: &str| {
        lines.split(' ').for_each(|line| assert_eq!(client.line(), line));
    };
    subscriber.write("*2\r\n$9\r\nSUBSCRIBE\r\n$4\r\nnews\r\n");
    expect(&mut subscriber, "*3 $9 subscribe $4 news :1");
    publisher.write("*3\r\n$7\r\nPUBLISH\r\n$4\r\nnews\r\n$5\r\nhello\r\n");
    expect(&mut publisher, ":1");
    expect(&mut subscriber, "*3 $7 message $4 news $5 hello");
}

/// Checks that `binary` serves the plugins' listeners.
fn assert_plugin_delivers(binary: &Path, directory: &Path) {
    let mut command = Command::new(binary);
    command.args(["--data-dir", "data", "--ports-file", "ports.json"]).current_dir(directory);
    let protocols = framegate_adaptor_api::internal::protocols().expect("registry");
    let mounts = protocols.iter().flat_map(|protocol| protocol.mounts);
    let defaults = mounts.filter(|mount| matches!(mount.default, DefaultListener::Port(_)));
    for name in defaults.map(|mount| mount.name).chain(["http", "lines", "redis", "stomp"]) {
        command.arg("--listen").arg(format!("{name}=127.0.0.1:0"));
    }
    let log = fs::File::create(directory.join("log")).expect("log file");
    command.stdout(log.try_clone().expect("log file")).stderr(log);
    let _server = Server(command.spawn().expect("the server starts"));
    let ports: BTreeMap<String, String> = harness::wait_until("the ports file", || {
        serde_json::from_slice(&fs::read(directory.join("ports.json")).ok()?).ok()
    });
    Lines::open(&ports["lines"]).ok("PUSH q hello");
    // The line protocol has replaced STOMP.
    let mut client = Lines::open(&ports["stomp"]);
    client.ok("CONSUME q");
    assert_eq!(client.line(), "JOB q 1 hello");
    assert_redis_delivers(&ports["redis"]);
    harness::wait_until("the replacement to be logged", || {
        fs::read_to_string(directory.join("log"))
            .ok()
            .filter(|log| log.contains("replaces a bundled protocol"))
    });
}

#[test]
fn the_documented_plugin_works_with_the_packaged_crates() {
    let sources = tempfile::tempdir().expect("directory");
    let workspace = sources.path().join("workspace");
    copy(&root(), &workspace, &["target", ".git", "framegate-data"]);
    let artifacts = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("directory");
    let target = artifacts.path();
    let binary = harness::gateway::binary();
    copy_artifacts(binary.parent().expect("target/debug"), &target.join("debug"));

    let unpublished = "--exclude framegate-tests --exclude framegate-bench --exclude framegate-engine-tests";
    cargo(
        &workspace,
        target,
        &format!("package --offline --no-verify --exclude-lockfile --workspace {unpublished}"),
    );
    let project = sources.path().join("mine");
    write_external_project(&project, &unpack_crates(target, sources.path()));
    // This also builds the server.
    let report = cargo(&project, target, "test --offline -p my-server -p documented --lib --test logger");
    for test in ["a_logged_message_is_stored", "manual::compliance::complies"] {
        assert!(report.contains(&format!("test {test} ... ok")), "{report}");
    }
    let built = target.join("debug/my-server");
    let size = |path: &Path| fs::metadata(path).map(|file| file.len());
    // If the README's `cargo build` has not run, the server under test stands in for its binary.
    let usual = size(&binary.with_file_name("framegate")).or_else(|_| size(&binary)).expect("a server");
    let actual = size(&built).expect("the project's server");
    assert!(actual <= 2 * usual, "the binary has {actual} bytes, and the README's has {usual}");
    let config = run(Command::new(&built).arg("--check").current_dir(&project));
    assert!(config.contains("[listeners.stomp]"), "{config}");
    assert_eq!(config, run(Command::new(&binary).arg("--check")), "every protocol is linked");
    assert_plugin_delivers(&built, &project);
    assert_codec_is_selectable(&built, &binary, &project);
}
