//! `framegate request`: publishes a request, and prints its reply.

use clap::Args;

use super::api::segment;
use super::input::parse_ms;
use super::publish::{Destination, Message};
use super::{Api, VhostTarget, print_line};
use crate::exit::{Exit, FatalError};

#[derive(Debug, Args)]
#[command(override_usage = "framegate request [OPTIONS] <TOPIC> [DATA]
       framegate request [OPTIONS] --queue <QUEUE> [DATA]")]
pub(crate) struct RequestArgs {
    /// Topic on which a service listens.
    #[arg(required_unless_present = "queue", allow_negative_numbers = true)]
    topic: Option<String>,
    /// Data of the request; `-` reads standard input.
    #[arg(allow_negative_numbers = true)]
    data: Option<String>,
    /// Send the request to a queue instead of a topic.
    #[arg(long)]
    queue: Option<String>,
    /// Wait this long for the reply, such as 5s [default: 30s].
    #[arg(long, value_name = "DURATION", value_parser = parse_ms)]
    timeout: Option<u64>,
    #[command(flatten)]
    message: Message,
    #[command(flatten)]
    target: VhostTarget,
}

pub(super) fn request(args: &RequestArgs) -> Result<Exit, FatalError> {
    let (destination, data) =
        Destination::parse(args.queue.as_deref(), None, [args.topic.as_deref(), args.data.as_deref()])?;
    let path = match destination {
        Destination::Queue(queue) => format!("/v1/queues/{}/request", segment(queue)),
        Destination::Topic(topic) | Destination::Exchange { key: topic, .. } => {
            format!("/v1/topics/{}/request", segment(topic))
        }
    };
    // The password precedes the data on standard input.
    let api = Api::for_vhost(&args.target)?;
    let data = args.message.read_data(data)?;
    let mut request = args.message.describe(api.post(&path), &args.message.id(), data.as_deref());
    if let Some(timeout_ms) = args.timeout {
        request = request.header("prefer", format!("wait={}", timeout_ms.div_ceil(1000)));
    }
    print_line(api.read_body(request.send(data.as_deref().unwrap_or_default()))?.trim_end())?;
    Ok(Exit::Success)
}
