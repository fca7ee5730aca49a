//! A protocol for GPS trackers, over TCP and UDP. Every line names its device, because a UDP address can change.
//!
//! | The device sends | The server answers |
//! |---|---|
//! | `POS DEVICE BATCH TIME,LAT,LON ...` | `OK BATCH`, once all positions are on disk |
//! | `PING DEVICE SECONDS`, the longest time until its next line | `OK`, or the unconfirmed command again |
//! | `DONE DEVICE TEXT`, after it has received `CMD TEXT` | `OK` |

use std::time::Duration;

use framegate_adaptor_api::prelude::*;

register_protocol!(Tracker, name: "tracker", tcp: 5055, udp: 5055);

const JSON: &[(&str, &str)] = &[("datacontenttype", "application/json")];

/// The state of one TCP connection, or of one UDP address.
#[derive(Default)]
struct Tracker {
    device: Option<u64>,
    /// The delivery tag and the text of the command that the device has not confirmed.
    unconfirmed: Option<(u64, String)>,
}

/// What to write when a command succeeds.
enum Answer {
    Nothing,
    Ok,
    Pong,
    Stored(u32),
}

impl SimpleProtocol for Tracker {
    type Context = Answer;

    fn on_open(&mut self, _: &Opening, commands: &mut Commands<'_, Answer>) -> Result<(), ParseError> {
        commands.idle_timer(Duration::from_secs(300), "idle");
        Ok(())
    }

    fn parse(
        &mut self,
        input: &mut Input<'_>,
        commands: &mut Commands<'_, Answer>,
    ) -> Result<(), ParseError> {
        let (verb, rest) = input.line()?.split_once(' ').ok_or("expected a device number")?;
        let (device, rest) = rest.split_once(' ').ok_or("expected an argument")?;
        let device: u64 = device.parse()?;

        // This closes the device's previous connection, whose unconfirmed command returns to the queue.
        commands.push(Command::identify(&device.to_string()), Answer::Nothing);
        if self.device.is_none() {
            let queue = format!("commands.{device}");
            commands.push(Command::Consume { queue: &queue, prefetch: 1 }, Answer::Nothing);
            publish_status(commands, device, "online");
        }
        match verb {
            "POS" => {
                let (batch, records) = rest.split_once(' ').ok_or("expected a position")?;
                let batch: u32 = batch.parse()?;
                let id = batch.to_be_bytes();
                let positions = records.split(' ').map(|record| position(device, record));
                let positions = positions.collect::<Result<Vec<_>, _>>()?;
                let publishes = positions
                    .iter()
                    .map(|json| Command::publish("positions", json.as_bytes()).attributes(JSON).once(&id));
                commands.atomic(publishes, Answer::Stored(batch));
            }
            "PING" => {
                let seconds: u16 = rest.parse()?;
                commands.idle_timer(Duration::from_secs(seconds.into()) * 2, "idle");
                commands.push(Command::Noop, Answer::Pong);
            }
            "DONE" => {
                let confirmed = self.unconfirmed.take_if(|(_, text)| text == rest);
                commands.push(confirmed.map_or(Command::Noop, |(tag, _)| Command::Ack(tag)), Answer::Ok);
            }
            _ => return Err("expected POS, PING or DONE".into()),
        }
        // An error discards the packet's commands, so the state changes only after the last check.
        self.device.get_or_insert(device);
        Ok(())
    }

    fn write(&mut self, event: Event<'_, Answer>, out: &mut Output<'_>) {
        match event {
            Event::Done { context, .. } => match (context, &self.unconfirmed) {
                (Answer::Nothing, _) => {}
                (Answer::Stored(batch), _) => writeln!(out, "OK {batch}"),
                // The datagram with the command may have been lost.
                (Answer::Pong, Some((_, text))) => writeln!(out, "CMD {text}"),
                (Answer::Ok | Answer::Pong, _) => writeln!(out, "OK"),
            },
            Event::Failed { context, code, .. } => {
                writeln!(out, "ERR {code}");
                // The connection would otherwise stay open without receiving commands.
                if matches!(context, Answer::Nothing) {
                    self.device = None;
                    out.close();
                }
            }
            Event::Delivery { message, tag, .. } => {
                // Without output, a command that is not one line of text stays in the broker.
                if let Some(text) = str::from_utf8(message.body).ok().filter(|text| is_one_line(text)) {
                    writeln!(out, "CMD {text}");
                    self.unconfirmed = Some((tag, text.to_owned()));
                }
            }
            Event::Timer { .. } => out.close(),
            Event::Closing { code, .. } => writeln!(out, "BYE {code}"),
            _ => {}
        }
    }

    fn on_close(&mut self, _: &str, commands: &mut Commands<'_, Answer>) {
        if let Some(device) = self.device {
            publish_status(commands, device, "offline");
        }
    }
}

/// Converts `TIME,LAT,LON` to JSON.
fn position(device: u64, record: &str) -> Result<String, ParseError> {
    let [time, lat, lon] = record.split(',').collect::<Vec<_>>()[..] else {
        return Err("expected TIME,LAT,LON".into());
    };
    let time: u64 = time.parse()?;
    let lat: f64 = lat.parse()?;
    let lon: f64 = lon.parse()?;
    if !(-90.0..=90.0).contains(&lat) || !(-180.0..=180.0).contains(&lon) {
        return Err("a coordinate is out of range".into());
    }
    Ok(format!(r#"{{"device":"{device}","time":{time},"lat":{lat},"lon":{lon}}}"#))
}

fn publish_status(commands: &mut Commands<'_, Answer>, device: u64, status: &str) {
    let json = format!(r#"{{"device":"{device}","status":"{status}"}}"#);
    commands.push(Command::publish("trackers", json.as_bytes()).attributes(JSON), Answer::Nothing);
}

fn is_one_line(text: &str) -> bool {
    !text.contains(char::is_control)
}
