//! A TCP proxy that can change its target and make connections half-open.

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

pub(super) struct Proxy {
    pub(super) address: String,
    /// `None` while the server is down. Another test may be given its port.
    target: watch::Sender<Option<String>>,
    silence: watch::Sender<()>,
    _listener: JoinSet<()>,
}

impl Proxy {
    pub(super) async fn start(target: String) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let address = listener.local_addr().expect("address").to_string();
        let (target, targets) = watch::channel(Some(target));
        let silence = watch::Sender::new(());
        let silences = silence.clone();
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                let target = targets.borrow().clone();
                let Some(target) = target else { continue };
                if let Ok(server) = TcpStream::connect(target).await {
                    connections.spawn(forward(client, server, silences.subscribe()));
                }
            }
        });
        Self { address, target, silence, _listener: task }
    }

    pub(super) fn set_target(&self, target: Option<String>) {
        self.target.send_replace(target);
    }

    /// Makes the current connections half-open: the server sees them close, and the client sees nothing.
    pub(super) fn make_half_open(&self) {
        self.silence.send_replace(());
    }
}

async fn forward(mut client: TcpStream, mut server: TcpStream, mut silence: watch::Receiver<()>) {
    let _ = (client.set_nodelay(true), server.set_nodelay(true));
    tokio::select! {
        biased;
        _ = silence.changed() => {}
        _ = copy_bidirectional(&mut client, &mut server) => return,
    }
    drop(server);
    let _ = tokio::io::copy(&mut client, &mut tokio::io::sink()).await;
}
