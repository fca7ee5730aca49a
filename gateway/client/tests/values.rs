//! The conversion of job data to and from JavaScript's MessagePack.

use framegate_client::bunqueue::{Job, NewJob, PullOptions};
use framegate_client::messagex::Message;
use framegate_client::{Error, Options};
use serde_json::{Value, json};

use crate::mock::{Mock, Wire, pulled};

/// Pulls a job whose data is the MessagePack value `data`.
async fn job_with(data: &[u8]) -> Job {
    let (_mock, client, mut peer) = Mock::bunqueue(Options::new()).await;
    let options = PullOptions::new();
    let (job, ()) = tokio::join!(client.pull("q", &options), async {
        let reply = Wire::Bunqueue.success(&peer.expect("PULLB").await, pulled(&["a"], &json!(false)));
        let mut packet = Wire::Bunqueue.encode(&reply);
        let placeholder = packet.iter().position(|byte| *byte == 0xc2).expect("false");
        packet.splice(placeholder..=placeholder, data.iter().copied());
        peer.send_packet(&packet).await;
    });
    job.expect("a reply").expect("a job")
}

#[tokio::test(start_paused = true)]
async fn undefined_is_none_and_large_floats_are_integers() {
    let data =
        [&b"\x93\xd4\0\0\xcb"[..], &1.7e12_f64.to_be_bytes(), b"\xcb", &(-3e9_f64).to_be_bytes()].concat();
    let job = job_with(&data).await;
    assert_eq!(job.raw_data(), data);
    assert_eq!(job.data(), Ok((None::<String>, 1_700_000_000_000_u64, -3_000_000_000_i64)));
    assert_eq!(job.data(), Ok(((), 1.7e12, -3e9)));
    assert_eq!(job_with(b"\xd4\0\0").await.data(), Ok(()));
}

#[tokio::test(start_paused = true)]
async fn an_unpaired_surrogate_in_a_name_does_not_fail_the_pull() {
    let (_mock, client, mut peer) = Mock::bunqueue(Options::new()).await;
    let options = PullOptions::new();
    let (job, ()) = tokio::join!(client.pull("q", &options), async {
        let mut fields = pulled(&["a"], &json!(1));
        fields["jobs"][0]["name"] = json!("a???");
        let mut packet = Wire::Bunqueue.encode(&Wire::Bunqueue.success(&peer.expect("PULLB").await, fields));
        let start = packet.iter().position(|byte| *byte == b'?').unwrap();
        packet[start..start + 3].copy_from_slice(b"\xed\xa0\xbd");
        peer.send_packet(&packet).await;
    });
    assert_eq!(job.unwrap().unwrap().name, "a\u{fffd}\u{fffd}\u{fffd}");
}

#[tokio::test(start_paused = true)]
async fn deeply_nested_data_fails_to_decode_but_the_job_is_returned() {
    let nested = |depth| [vec![0x91; depth], vec![0]].concat();
    assert!(job_with(&nested(128)).await.data::<Value>().is_ok());
    for depth in [129, 100_000] {
        let error = job_with(&nested(depth)).await.data::<Value>().unwrap_err();
        assert_eq!(error, Error::Decode("nesting is deeper than 128 levels".to_owned()));
    }
}

#[tokio::test(start_paused = true)]
async fn large_integers_are_sent_as_floats_unless_that_would_change_them() {
    let (_mock, client, mut peer) = Mock::bunqueue(Options::new()).await;
    let job = NewJob::new("n", (u32::MAX, 1_u64 << 32, i32::MIN, -3_000_000_000_i64, 1_u64 << 53, i64::MIN));
    let (_, request) = tokio::join!(client.push("q", &job), peer.answer("PUSH", json!({ "id": "a" })));
    assert_eq!(request["data"], json!([u32::MAX, 4_294_967_296.0, i32::MIN, -3e9, 1_u64 << 53, i64::MIN]));
}

#[tokio::test(start_paused = true)]
async fn an_oversized_request_is_not_sent() {
    let (_mock, client, mut peer) = Mock::messagex(Options::new()).await;
    let error = client.publish("", "q", &Message::new("x".repeat(1 << 20))).await.unwrap_err();
    assert!(matches!(&error, Error::InvalidInput(text) if text.starts_with("request too large")), "{error}");
    assert!(peer.drain().await.is_empty());
}
