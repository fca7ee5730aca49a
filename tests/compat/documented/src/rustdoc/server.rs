//! The rustdoc examples of `framegate`, named after their source files.

mod gateway {
    #[tokio::main]
    async fn main() -> Result<(), Box<dyn std::error::Error>> {
        let gateway = framegate::Gateway::builder()
            .config(r#"storage.backend = "memory""#)
            .listen("http", "127.0.0.1:0")
            .start()
            .await?;

        let address = gateway.address("http").expect("the listener is configured");
        tokio::net::TcpStream::connect(address).await?;
        gateway.shutdown().await?;
        Ok(())
    }
}

mod root {
    fn main() -> std::process::ExitCode {
        framegate::main()
    }
}
