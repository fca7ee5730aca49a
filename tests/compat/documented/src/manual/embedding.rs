//! The embedded server of docs/guides/plugins.md.

use framegate::Gateway;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let gateway = Gateway::builder().data_dir("data").listen("amqp", "127.0.0.1:0").start().await?;
    println!("AMQP clients connect to {:?}", gateway.address("amqp"));

    tokio::signal::ctrl_c().await?;
    gateway.shutdown().await?;
    Ok(())
}
