//! libFuzzer entry point of the `mqtt-codec` target. The input is a client's packets, which are parsed in both versions.

#![no_main]

#[expect(dead_code, unused_imports, reason = "the sessions use the rest")]
#[path = "../../../adaptors/mqtt/src/codec/mod.rs"]
mod codec;

use codec::{Connect, Header, LENGTH_MAX, Packet, Properties, Version};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let mut input = bytes;
    while let Ok(Some(header)) = Header::parse(input, LENGTH_MAX)
        && let Some(mut body) = header.body(input)
    {
        if !header.is_connect() {
            for version in [Version::V3_1_1, Version::V5] {
                if let Ok(Packet::Publish(publish)) = Packet::parse(header, body, version) {
                    assert_eq!(publish.qos == 0, publish.id == 0);
                    assert!(input[..header.packet_len].ends_with(publish.payload));
                    check(publish.properties);
                }
            }
        } else if let Ok(version) = Version::parse(&mut body)
            && let Ok(connect) = Connect::parse(body, version)
        {
            check(connect.properties);
            connect.will.into_iter().for_each(|will| check(will.properties));
        }
        input = &input[header.packet_len..];
    }
});

/// Properties are forwarded in their received encoding, so each must be valid on its own.
fn check(properties: Properties<'_>) {
    for property in properties.iter() {
        let alone = Properties::parse(property.encoded, u64::MAX).expect("a valid property");
        assert!(alone.iter().map(|parsed| parsed.encoded).eq([property.encoded]));
    }
}
