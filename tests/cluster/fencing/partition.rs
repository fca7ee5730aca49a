//! A TCP proxy in front of NATS or of a cluster listener, which cuts gateways off silently.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, OnceLock};
use std::thread;

use harness::{Gateway, Options};

use crate::nats::Nats;

/// The text at which a connection stalls, while the partition lasts.
type Trigger = Arc<(Mutex<Option<&'static str>>, Condvar)>;

pub(crate) struct Partition {
    address: SocketAddr,
    trigger: Trigger,
}

impl Partition {
    pub(crate) fn new(nats: &Nats) -> Self {
        Self::listen(Arc::new(nats.address(0).to_owned().into()))
    }

    /// Starts a gateway that the others reach through the returned proxy.
    pub(crate) fn start_behind(options: Options) -> (Gateway, Self) {
        let target = Arc::default();
        let this = Self::listen(Arc::clone(&target));
        let gateway =
            Gateway::start_with(options.env("FRAMEGATE_CLUSTER__ADVERTISE", &this.address.to_string()));
        target.get_or_init(|| gateway.address("cluster"));
        (gateway, this)
    }

    fn listen(target: Arc<OnceLock<String>>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let this = Self { address: listener.local_addr().expect("an address"), trigger: Arc::default() };
        let trigger = Arc::downgrade(&this.trigger);
        thread::spawn(move || {
            while let (Ok((client, _)), Some(trigger)) = (listener.accept(), trigger.upgrade()) {
                let Ok(server) = TcpStream::connect(target.wait()) else { return };
                relay(&client, &server, Arc::clone(&trigger));
                relay(&server, &client, trigger);
            }
        });
        this
    }

    /// Returns `options` changed to reach NATS through this proxy.
    pub(crate) fn route(&self, options: Options) -> Options {
        options.env("FRAMEGATE_STORAGE__JETSTREAM__SERVERS", &format!("[\"nats://{}\"]", self.address))
    }

    pub(crate) fn cut_all(&self) {
        self.set(Some(""));
    }

    /// Stalls only the connections that read shard 0.
    pub(crate) fn cut_shard_0(&self) {
        self.set(Some("FG_framegate_0"));
    }

    pub(crate) fn heal(&self) {
        self.set(None);
    }

    fn set(&self, text: Option<&'static str>) {
        *self.trigger.0.lock().expect("lock") = text;
        self.trigger.1.notify_all();
    }
}

impl Drop for Partition {
    fn drop(&mut self) {
        self.heal();
    }
}

fn relay(from: &TcpStream, to: &TcpStream, trigger: Trigger) {
    let [mut from, mut to] = [from, to].map(|socket| socket.try_clone().expect("a socket"));
    let _ = to.set_nodelay(true);
    thread::spawn(move || {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(len @ 1..) = from.read(&mut buffer) {
            let is_stalled = |text: &mut Option<&str>| {
                text.is_some_and(|text| String::from_utf8_lossy(&buffer[..len]).contains(text))
            };
            drop(trigger.1.wait_while(trigger.0.lock().expect("lock"), is_stalled));
            if to.write_all(&buffer[..len]).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    });
}
