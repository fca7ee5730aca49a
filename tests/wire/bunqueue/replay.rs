//! Replays exchanges recorded from bunqueue and compares the replies, allowing for listed deviations.

use std::time::{SystemTime, UNIX_EPOCH};

use harness::bunqueue::{Bunqueue, Value, decode, encode, map};
use harness::bunqueue_compare::{Comparer, Interval};
use harness::{Gateway, Options};

/// A recorded exchange or unsolicited event.
pub(crate) struct Entry {
    pub(crate) name: String,
    /// The connection number, or 0 if the recording has only one.
    pub(crate) connection: u64,
    /// The whole packet; empty for an event.
    pub(crate) request: Vec<u8>,
    pub(crate) reply: Value,
}

/// A deliberate difference from the recorded reply.
pub(crate) enum Deviation {
    /// The reply is not compared.
    Skip,
    /// The command fails with this message.
    Error(&'static str),
    /// The command succeeds.
    Success,
    /// The reply is equal except for these numeric fields.
    Except(&'static [&'static str]),
    /// Only field names and types are equal, because the recorded server also held other jobs.
    Shape,
}

/// Removes the non-negative numeric fields called `names`, at any depth.
pub(crate) fn without_fields(value: &Value, names: &[&str]) -> Value {
    let is_excluded = |name: &String, value: &Value| {
        names.contains(&name.as_str()) && matches!(value, Value::Number(number) if *number >= 0.0)
    };
    match value {
        Value::Map(entries) => {
            let retained = entries.iter().filter(|(name, value)| !is_excluded(name, value));
            Value::Map(retained.map(|(name, value)| (name.clone(), without_fields(value, names))).collect())
        }
        Value::List(values) => Value::List(values.iter().map(|value| without_fields(value, names)).collect()),
        value => value.clone(),
    }
}

/// Returns the `# TYPE` lines of a Prometheus exposition.
pub(crate) fn metric_types(text: &str) -> Vec<&str> {
    text.lines().filter(|line| line.starts_with("# TYPE ")).collect()
}

/// Checks that `actual` has the field names and types of `recorded`. `path` prefixes the error message.
pub(crate) fn compare_shape(path: &str, recorded: &Value, actual: &Value) -> Result<(), String> {
    match (recorded, actual) {
        (Value::Map(a), Value::Map(b)) => {
            let names = |entries: &[(String, Value)]| {
                let mut names: Vec<String> = entries.iter().map(|(name, _)| name.clone()).collect();
                names.sort();
                names
            };
            if names(a) != names(b) {
                return Err(format!("{path}: {:?} where {:?} were recorded", names(b), names(a)));
            }
            a.iter().try_for_each(|(name, value)| {
                compare_shape(&format!("{path}.{name}"), value, actual.get(name))
            })
        }
        (Value::List(a), Value::List(b)) => match a.first() {
            Some(first) => b.iter().try_for_each(|actual| compare_shape(&format!("{path}[]"), first, actual)),
            None => Ok(()),
        },
        (Value::Text(a), Value::Text(b)) if a.starts_with("# HELP") => {
            if metric_types(a) == metric_types(b) {
                Ok(())
            } else {
                Err(format!("{path}: {:?}", metric_types(b)))
            }
        }
        (Value::Number(_), Value::Number(actual)) if *actual >= 0.0 => Ok(()),
        (a, b) if std::mem::discriminant(a) == std::mem::discriminant(b) => Ok(()),
        _ => Err(format!("{path}: {actual:?} where {recorded:?} was recorded")),
    }
}

/// Parses a JSON recording.
pub(crate) fn entries(text: &str) -> Vec<Entry> {
    let file: serde_json::Value = serde_json::from_str(text).expect("valid JSON");
    file.as_array()
        .expect("a list")
        .iter()
        .map(|entry| {
            let bytes = |field: &str| {
                let hex = entry[field].as_str().unwrap_or_default();
                (0..hex.len())
                    .step_by(2)
                    .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).expect("valid hex"))
                    .collect()
            };
            let reply: Vec<u8> = bytes("response_hex");
            let mut reply = decode(&reply[4..]).expect("a recorded value");
            // The recordings are of an earlier release than the one that the server matches.
            if *reply.get("version") == "2.9.5".into() {
                reply.set("version", "2.9.22".into());
            }
            Entry {
                name: entry["name"].as_str().expect("a name").to_owned(),
                connection: entry["conn"].as_u64().unwrap_or(0),
                request: if entry["push"] == true { Vec::new() } else { bytes("request_hex") },
                reply,
            }
        })
        .collect()
}

pub(crate) fn now_ms() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_millis() as f64
}

/// Encodes a value as a length-prefixed packet.
pub(crate) fn packet(value: &Value) -> Vec<u8> {
    let payload = encode(value);
    let mut bytes = u32::try_from(payload.len()).expect("length fits").to_be_bytes().to_vec();
    bytes.extend_from_slice(&payload);
    bytes
}

/// Wraps an event in its wire envelope.
pub(crate) fn event(event: Value) -> Value {
    map([("type", "event".into()), ("event", event)])
}

/// A server under test and the state of the comparison.
pub(crate) struct Replay {
    gateway: Gateway,
    /// The default connection to the server.
    pub(crate) main: Bunqueue,
    pub(crate) comparer: Comparer,
    mismatches: Vec<String>,
    compared: usize,
    /// The time, in Unix milliseconds, at which the command that causes the next event was sent.
    pub(crate) caused_ms: Option<f64>,
}

impl Replay {
    pub(crate) fn start(options: Options) -> Self {
        let gateway = Gateway::start_with(options);
        let main = Bunqueue::connect(&gateway.address("bunqueue"));
        Self {
            gateway,
            main,
            comparer: Comparer::default(),
            mismatches: Vec::new(),
            compared: 0,
            caused_ms: None,
        }
    }

    pub(crate) fn connect(&self) -> Bunqueue {
        Bunqueue::connect(&self.gateway.address("bunqueue"))
    }

    /// Sends a recorded request and compares the reply.
    pub(crate) fn exchange(&mut self, client: &mut Bunqueue, entry: &Entry, deviation: Option<&Deviation>) {
        let sent_ms = self.caused_ms.unwrap_or_else(now_ms);
        let actual = match entry.request.is_empty() {
            true => event(client.event()),
            false => {
                self.send(client, entry, sent_ms);
                client.next_reply()
            }
        };
        self.compare(entry, &actual, sent_ms, deviation);
    }

    /// Sends a recorded request.
    pub(crate) fn send(&mut self, client: &mut Bunqueue, entry: &Entry, sent_ms: f64) {
        let bytes = self.translate_request(entry, sent_ms);
        std::io::Write::write_all(client.socket(), &bytes).expect("send");
    }

    /// Compares a reply with the recorded one and collects any mismatch.
    pub(crate) fn compare(
        &mut self,
        entry: &Entry,
        actual: &Value,
        sent_ms: f64,
        deviation: Option<&Deviation>,
    ) {
        let interval = Interval { sent_ms, received_ms: now_ms() };
        self.compared += 1;
        let result = match deviation {
            None => self.comparer.reply(&entry.reply, actual, interval),
            Some(Deviation::Skip) => Ok(()),
            Some(Deviation::Error(text)) if *actual.get("error") == Value::from(*text) => Ok(()),
            Some(Deviation::Except(names)) => {
                let recorded = without_fields(&entry.reply, names);
                let actual = without_fields(actual, names);
                self.comparer.reply(&recorded, &actual, interval)
            }
            Some(Deviation::Shape) => compare_shape("reply", &entry.reply, actual),
            Some(Deviation::Success) if *actual.get("ok") == Value::Bool(true) => Ok(()),
            Some(_) => Err(format!("{actual:?} is not the listed outcome")),
        };
        if let Err(mismatch) = result {
            self.mismatches.push(format!("{}: {mismatch}", entry.name));
        }
    }

    /// Returns the recorded bytes, re-encoding them only if an id has to be translated.
    fn translate_request(&mut self, entry: &Entry, sent_ms: f64) -> Vec<u8> {
        let Ok(recorded) = decode(entry.request.get(4..).unwrap_or_default()) else {
            return entry.request.clone();
        };
        let actual = self.comparer.request(&recorded);
        self.comparer.sending(&actual, sent_ms);
        if format!("{actual:?}") == format!("{recorded:?}") {
            return entry.request.clone();
        }
        packet(&actual)
    }

    /// Panics if any reply differed from the recording, or if none was compared.
    pub(crate) fn finish(self) {
        assert!(
            self.mismatches.is_empty(),
            "{} of {} differ:\n{}",
            self.mismatches.len(),
            self.compared,
            self.mismatches.join("\n")
        );
        assert!(self.compared > 0);
        println!("{} replies compared", self.compared);
    }
}

/// Configures the token used in the recordings.
pub(crate) const TOKENS: &str = "[[auth.tokens]]\nname = \"one\"\ntoken = \"secret-two\"\npermissions = [{ vhost = \"*\", configure = \".*\", write = \".*\", read = \".*\" }]\n";
