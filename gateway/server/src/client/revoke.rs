//! `framegate jwt revoke`.

use clap::Args;
use serde_json::json;

use super::api::{segment, with_query};
use super::input::parse_ms;
use super::target::selected_vhost;
use super::{Api, VhostTarget, print_line};
use crate::exit::{Exit, FatalError};

#[derive(Debug, Args)]
pub(crate) struct RevokeArgs {
    /// Name of the user, such as jwt:ann.
    name: String,
    /// How long to refuse the earlier tokens, which must exceed their lifetime [default: forever].
    #[arg(long, value_name = "DURATION", value_parser = parse_ms)]
    ttl: Option<u64>,
    #[command(flatten)]
    target: VhostTarget,
}

impl RevokeArgs {
    pub(crate) fn run(&self) -> Result<Exit, FatalError> {
        let api = Api::for_vhost(&self.target)?;
        let name = &self.name;
        let ttl_s = self.ttl.map(|ttl_ms| ttl_ms.div_ceil(1000).to_string());
        let path = with_query(&format!("/v1/users/{}/revoke", segment(name)), &[("ttl", ttl_s.as_deref())]);
        api.read_body(api.post(&path).send_empty())?;
        let line = if self.target.server.json {
            json!({"revoked": name}).to_string()
        } else if let Some(vhost) = selected_vhost(self.target.vhost.as_deref()) {
            format!("revoked the tokens of {name:?} in vhost {vhost:?} only")
        } else {
            format!("revoked the tokens of {name:?}")
        };
        print_line(&line)?;
        Ok(Exit::Success)
    }
}
