//! A framegate server with one more protocol. A plugin registers itself when it is linked.

mod syslog;

fn main() -> std::process::ExitCode {
    framegate::main()
}
