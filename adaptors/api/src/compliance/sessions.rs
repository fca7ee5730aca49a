//! Compliance checks for stream, UDP and WebSocket sessions.

use std::time::Duration;

use serde_json::Value;

use super::mutation::mutate;
use super::random::Random;
use super::report::{Report, preview};
use crate::plugin::protocol::Protocol;
use crate::plugin::registry::{Serve, WebSocketRequest};
use crate::session::{MessageFormat, Session, SessionContext};
use crate::testing::{SessionScript, session_context};

const MUTATIONS_PER_SAMPLE: usize = 30;
const RANDOM_INPUTS: usize = 40;
/// The number of random fragmentations of each input.
const SPLITS: usize = 8;

/// Sample client input for one listener. The session's responses must be deterministic.
#[derive(Debug, Clone)]
pub struct Transcripts {
    /// Name of the listener.
    pub listener: &'static str,
    /// The whole input of one connection each, or one message for UDP and for WebSockets that are not byte streams.
    pub inputs: Vec<Vec<u8>>,
    settings: Value,
}

impl Transcripts {
    /// Creates the samples of a listener.
    #[must_use]
    pub fn new(listener: &'static str, inputs: Vec<Vec<u8>>) -> Self {
        Self { listener, inputs, settings: Value::Null }
    }

    /// Sets the settings that the listener's sessions receive.
    #[must_use]
    pub fn with_settings(self, settings: Value) -> Self {
        Self { settings, ..self }
    }
}

/// The observable result of a connection.
#[derive(Debug, PartialEq, Eq)]
struct Outcome {
    output: Vec<u8>,
    requests: String,
    ended: Option<String>,
}

impl Outcome {
    /// Describes the first difference from the unfragmented run.
    fn diff(&self, other: &Self) -> String {
        let same = self.output.iter().zip(&other.output).take_while(|(a, b)| a == b).count();
        if self.output != other.output {
            let tail = |output: &[u8]| preview(output.get(same.saturating_sub(20)..).unwrap_or_default());
            return format!("{} instead of {}", tail(&self.output), tail(&other.output));
        }
        if self.requests != other.requests {
            return format!("requests {} instead of {}", self.requests, other.requests);
        }
        format!("the end {:?} instead of {:?}", self.ended, other.ended)
    }
}

/// Checks every stream, UDP and WebSocket mount of `protocols`.
#[must_use]
pub fn check_sessions(protocols: &[&Protocol], transcripts: &[Transcripts]) -> Report {
    let mut report = Report::default();
    let mounts = protocols.iter().flat_map(|plugin| plugin.mounts);
    let runs = mounts.clone().flat_map(|mount| {
        let own: Vec<_> =
            transcripts.iter().filter(|samples| samples.listener == mount.name).cloned().collect();
        let all = if own.is_empty() { vec![Transcripts::new(mount.name, Vec::new())] } else { own };
        all.into_iter().map(move |samples| (mount, samples))
    });
    for (mount, samples) in runs {
        let context = match session_context(mount.name, samples.settings) {
            Ok(context) => context,
            Err(error) => {
                report.check(false, || error.to_string());
                return report;
            }
        };
        let inputs = inputs(samples.inputs);
        match mount.serve {
            Serve::Stream(open) => {
                let suite = Suite { listener: mount.name, open: &|| Some(open(&context)) };
                suite.stream(&mut report, &inputs);
                suite.lifecycle(&mut report);
            }
            Serve::Datagram(open) => {
                let suite = Suite { listener: mount.name, open: &|| Some(open(&context)) };
                suite.datagrams(&mut report, &inputs);
                suite.lifecycle(&mut report);
            }
            Serve::WebSocket { subprotocols, open, .. } => {
                let subprotocol = subprotocols.first().copied();
                let request = WebSocketRequest { subprotocol, ..WebSocketRequest::default() };
                let open = |context: &SessionContext| open(context, &request).ok();
                let suite = Suite { listener: mount.name, open: &|| open(&context) };
                match (suite.open)() {
                    Some(session) if session.is_byte_stream() => suite.stream(&mut report, &inputs),
                    Some(session) => suite.messages(&mut report, &inputs, session.message_format()),
                    None => {}
                }
                suite.lifecycle(&mut report);
            }
            Serve::Http(_) | Serve::Site(_) => {}
        }
    }
    for samples in transcripts {
        let known = mounts.clone().any(|mount| mount.name == samples.listener);
        report.check(known, || format!("transcripts for '{}', which is not registered", samples.listener));
    }
    report
}

/// Extends the samples with mutations and random input.
fn inputs(samples: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    let mut random = Random::new(4);
    let mut inputs =
        vec![Vec::new(), vec![0; 64], vec![0xff; 64], b"GET / HTTP/1.1\r\nHost: x\r\n\r\n".to_vec()];
    for sample in &samples {
        inputs.extend((0..MUTATIONS_PER_SAMPLE).map(|_| mutate(sample, &mut random)));
    }
    inputs.extend((0..RANDOM_INPUTS).map(|round| random.bytes(round * 8)));
    inputs.extend(samples);
    inputs
}

struct Suite<'a> {
    listener: &'a str,
    open: &'a dyn Fn() -> Option<Box<dyn Session>>,
}

impl Suite<'_> {
    /// Opens a session. Returns `None` if the mount rejects the default request.
    fn script(&self) -> Option<SessionScript> {
        let mut script = SessionScript::new((self.open)()?);
        script.open();
        Some(script)
    }

    fn run(
        &self,
        report: &mut Report,
        label: &dyn Fn() -> String,
        feed: &dyn Fn(&mut SessionScript),
    ) -> Option<Outcome> {
        let outcome = report.catch_panic(
            || {
                let mut script = self.script()?;
                feed(&mut script);
                Some((script.asked_before_login, outcome(script)))
            },
            label,
        );
        let (before_login, outcome) = outcome.flatten()?;
        report.check(!before_login, || format!("{}: broker request before login", label()));
        Some(outcome)
    }

    fn stream(&self, report: &mut Report, inputs: &[Vec<u8>]) {
        let mut random = Random::new(5);
        for input in inputs {
            let label = || format!("{}: input {}", self.listener, preview(input));
            let Some(unsplit) = self.run(report, &label, &|script| script.feed(input)) else { continue };
            let compare = |report: &mut Report, mode: &str, feed: &dyn Fn(&mut SessionScript)| {
                let split = self.run(report, &|| format!("{} {mode}", label()), feed);
                report.check(split.as_ref() == Some(&unsplit), || {
                    let difference = split.map_or_else(|| "nothing".to_owned(), |split| split.diff(&unsplit));
                    format!("{} {mode} gives {difference}", label())
                });
            };
            compare(report, "byte by byte", &|script| script.feed_in_pieces(input, 1));
            compare(report, "ignoring the requested length", &|script| {
                for byte in input {
                    script.feed_eagerly(&[*byte]);
                }
            });
            for _ in 0..SPLITS {
                let cuts: Vec<usize> = (0..input.len()).map(|_| 1 + random.below(input.len())).collect();
                compare(report, "split at random", &|script| {
                    let mut rest = input.as_slice();
                    for cut in &cuts {
                        let (fragment, remaining) = rest.split_at((*cut).min(rest.len()));
                        script.feed(fragment);
                        rest = remaining;
                    }
                });
            }
        }
    }

    fn messages(&self, report: &mut Report, inputs: &[Vec<u8>], format: MessageFormat) {
        for input in inputs {
            // Text messages are UTF-8 before a session sees them.
            let text = String::from_utf8_lossy(input).into_owned();
            let message = if format == MessageFormat::Text { text.as_bytes() } else { input };
            let label = || format!("{}: message {}", self.listener, preview(message));
            self.run(report, &label, &|script| {
                for _ in 0..3 {
                    script.message(message);
                }
            });
        }
    }

    fn datagrams(&self, report: &mut Report, inputs: &[Vec<u8>]) {
        for input in inputs.iter().filter(|input| !input.is_empty()) {
            let label = || format!("{}: datagram {}", self.listener, preview(input));
            self.run(report, &label, &|script| {
                for _ in 0..3 {
                    script.datagram(input);
                }
            });
        }
    }

    /// Checks ticks and shutdown on an idle connection.
    fn lifecycle(&self, report: &mut Report) {
        let run_ticks = |script: &mut SessionScript| {
            let mut now = Duration::ZERO;
            for _ in 0..1000 {
                let Some(wait) = script.tick(now).filter(|_| !script.has_ended()) else { return };
                now = now.saturating_add(wait.clamp(Duration::from_millis(10), Duration::from_secs(60)));
            }
        };
        let name = self.listener;
        self.run(report, &|| format!("{name}: ticks of a silent connection"), &run_ticks);
        self.run(report, &|| format!("{name}: drain, ticks"), &|script| {
            script.drain();
            run_ticks(script);
        });
        let drained = self.run(report, &|| format!("{name}: drain"), &|script| {
            script.drain();
            run_ticks(script);
        });
        report.check(drained.is_none_or(|outcome| outcome.ended.is_some()), || {
            format!("{name}: a silent connection that was drained does not close")
        });
    }
}

fn outcome(script: SessionScript) -> Outcome {
    let ended = match (&script.closed, &script.failed) {
        (_, Some(error)) => Some(format!("failed: {error}")),
        (Some(close), None) => Some(format!("closed: {} {}", close.code, close.reason)),
        (None, None) => None,
    };
    Outcome { output: script.output, requests: format!("{:?}", script.requests), ended }
}
