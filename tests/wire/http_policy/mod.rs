//! The policy that all HTTP listeners share.

mod browsers;
mod connections;
mod direct;
mod logins;
mod parameters;
mod proxies;

use harness::{Gateway, Options};

/// Configures the administrator token `secret`.
const TOKEN: &str = r#"
[[auth.tokens]]
name = "admin"
token = "secret"
tags = ["administrator"]
permissions = [{ vhost = "*", configure = ".*", write = ".*", read = ".*" }]
"#;

type Headers<'a> = &'a [(&'a str, &'a str)];

/// Starts a server with every HTTP listener enabled.
fn start(config: &str) -> Gateway {
    let mut options = Options::default().config(config);
    for listener in ["messagex-http", "eventmesh-ws", "eventmesh-admin", "eventmesh-a2a"] {
        options.args.extend(["--listen".to_owned(), format!("{listener}=127.0.0.1:0")]);
    }
    Gateway::start_with(options)
}
