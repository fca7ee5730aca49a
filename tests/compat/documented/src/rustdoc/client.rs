//! The rustdoc examples of `framegate_client`, named after their source files.

fn bunqueue_client() {
    use framegate_client::bunqueue::{Client, NewJob, PullOptions};

    async fn example() -> framegate_client::Result<()> {
        let client = Client::connect("127.0.0.1:6789").await?;
        client.push("sums", &NewJob::new("add", (2, 3))).await?;

        if let Some(job) = client.pull("sums", &PullOptions::new()).await? {
            let (a, b): (i32, i32) = job.data()?;
            client.ack(&job, &(a + b)).await?;
        }
        Ok(())
    }
}

fn bunqueue_client_2() {
    use serde_json::{Value, json};

    async fn example(client: framegate_client::bunqueue::Client) -> framegate_client::Result<()> {
        let reply: Value = client.command("Drain", &json!({ "queue": "mails" })).await?;
        println!("removed {} jobs", reply["count"]);
        Ok(())
    }
}

fn bunqueue_job() {
    use framegate_client::bunqueue::NewJob;
    use std::time::Duration;

    let job = NewJob::new("welcome", "ann@example.com").priority(5).delay(Duration::from_secs(60));
}

fn bunqueue_worker() {
    use framegate_client::bunqueue::{Client, Job, Worker};

    async fn example(client: Client) -> framegate_client::Result<()> {
        Worker::new(&client, "sums")
            .concurrency(8)
            .run(|job: Job| async move { job.data().map(|(a, b): (i32, i32)| a + b) })
            .await
    }
}

fn root() {
    use framegate_client::bunqueue::{Client, NewJob};

    async fn example() -> framegate_client::Result<()> {
        let client = Client::connect("127.0.0.1:6789").await?;
        let id = client.push("mails", &NewJob::new("welcome", "ann@example.com")).await?;
        println!("{id} is {:?}", client.state(&id).await?);
        Ok(())
    }
}

fn messagex_client() {
    use framegate_client::messagex::{Client, Message, QueueOptions, SubscribeOptions};

    async fn example() -> framegate_client::Result<()> {
        let client = Client::connect("127.0.0.1:5678").await?;
        client.declare_queue("orders", &QueueOptions::new()).await?;
        client.publish("", "orders", &Message::new("teapot")).await?;

        let mut orders = client.subscribe("orders", SubscribeOptions::new()).await?;
        while let Some(delivery) = orders.next().await.transpose()? {
            println!("{}", delivery.body::<String>()?);
            delivery.ack().await?;
        }
        Ok(())
    }
}

fn messagex_client_2() {
    use serde_json::{Value, json};

    async fn example(client: framegate_client::messagex::Client) -> framegate_client::Result<()> {
        let response: Value = client.command("QUEUE_LIST", &json!({})).await?;
        Ok(())
    }
}

fn messagex_message() {
    use framegate_client::messagex::Message;

    let order = Message::new(serde_json::json!({ "id": 7 })).header("tenant", "acme").mandatory(true);
    let image = Message::bytes(b"\x89PNG").content_type("image/png");
}

fn messagex_subscription() {
    use framegate_client::messagex::{QueueOptions, SubscribeOptions};

    // A temporary queue, which is declared and bound again after each reconnect.
    let queue = QueueOptions::new().durable(false).auto_delete(true);
    let options = SubscribeOptions::new().declare(queue).bind("amq.topic", "orders.*");
}

fn messagex_topology() {
    use framegate_client::messagex::QueueOptions;

    let options = QueueOptions::new().argument("maxLength", 10_000).argument("deadLetterExchange", "failed");
}

fn options() {
    use framegate_client::{Options, Tls, bunqueue};
    use std::time::Duration;

    async fn example() -> framegate_client::Result<()> {
        let options = Options::new().token("secret").tls(Tls::new()).command_timeout(Duration::from_secs(5));
        let client = bunqueue::Client::connect_with("jobs.example.com:6789", options).await?;
        Ok(())
    }
}

fn options_2() {
    use tokio::net::UnixStream;

    let options = framegate_client::Options::new().dialer(|| UnixStream::connect("jobs.sock"));
}

fn transport_tls() {
    use framegate_client::{Options, Tls};

    fn example() -> std::io::Result<()> {
        let tls = Tls::new()
            .root_certificates(std::fs::read("ca.pem")?)
            .client_certificate(std::fs::read("client.pem")?, std::fs::read("client.key")?);
        let options = Options::new().tls(tls);
        Ok(())
    }
}
