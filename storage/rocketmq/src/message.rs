//! Encodes the entries of a batch, and decodes the messages of a pull response.

use bytes::{Buf, BufMut, Bytes};
use framegate_engine::{EngineError, Record};

use crate::command::{Malformed, take, take_prefixed};
use crate::{compression, properties};

/// The default `maxMessageSize` of a broker, which applies to a whole batch.
pub(crate) const ENTRY_BYTES_MAX: usize = 4 << 20;
/// The size of an entry's fixed fields: total size, magic, CRC, flag, body length and properties length.
const ENTRY_OVERHEAD_BYTES: usize = 22;

/// Marks a record whose value is still compressed, and gives the reason.
pub(crate) const DECOMPRESSION_ERROR_HEADER: &str = "framegate-decompression-error";

/// The magic number of a stored message whose topic length takes one byte.
pub(crate) const MAGIC_V1: u32 = 0xdaa3_20a7;
/// The magic number of a stored message whose topic length takes two bytes.
pub(crate) const MAGIC_V2: u32 = 0xdaa3_20ab;

/// The body is compressed. Bits 8 to 10 of the flags select the algorithm.
pub(crate) const FLAG_COMPRESSED: u32 = 1;
/// The producer's address is IPv6.
pub(crate) const FLAG_BORN_HOST_V6: u32 = 1 << 4;
/// The broker's address is IPv6.
pub(crate) const FLAG_STORE_HOST_V6: u32 = 1 << 5;
/// The body is a batch whose entries have consecutive offsets. Topics with `queue.type=BatchCQ` store these.
pub(crate) const FLAG_BATCH: u32 = 1 << 6;

/// Encodes a record as an entry of a batch.
pub(crate) fn encode_entry(record: &Record) -> Result<Vec<u8>, EngineError> {
    let value = record.value.as_ref().ok_or(EngineError::Unsupported("records without a value"))?;
    let properties = properties::encode(record)?;
    let len = ENTRY_OVERHEAD_BYTES + value.len() + properties.len();
    if len > ENTRY_BYTES_MAX {
        return Err(EngineError::TooLarge { bytes: len as u64, max: Some(ENTRY_BYTES_MAX as u64) });
    }
    let mut entry = Vec::with_capacity(len);
    entry.put_u32(len as u32);
    // The magic, CRC and flag fields are left zero.
    entry.put_bytes(0, 12);
    entry.put_u32(value.len() as u32);
    entry.put_slice(value);
    entry.put_u16(properties.len() as u16);
    entry.put_slice(&properties);
    Ok(entry)
}

/// A message as the broker stores it.
#[derive(Debug)]
pub(crate) struct Message {
    pub(crate) offset: u64,
    /// The position in the broker's commit log, and the time at which the broker stored the message. They tell
    /// it from another message at the same offset.
    pub(crate) identity: (u64, u64),
    /// The producer's time of sending.
    born_ms: u64,
    flags: u32,
    body: Bytes,
    properties: Bytes,
}

impl Message {
    /// Decodes the body of a pull response.
    pub(crate) fn decode_all(mut input: Bytes) -> Result<Vec<Self>, Malformed> {
        let mut messages = Vec::new();
        while !input.is_empty() {
            // The size includes its own field.
            let len = (input.try_get_u32()? as usize).saturating_sub(4);
            let message = Self::decode(take(&mut input, len)?)?;
            // The broker does not validate a batch, so a broken one must not block the queue.
            match (message.flags & FLAG_BATCH != 0).then(|| message.unwrap_batch()) {
                Some(Ok(entries)) => messages.extend(entries),
                _ => messages.push(message),
            }
        }
        Ok(messages)
    }

    fn decode(mut input: Bytes) -> Result<Self, Malformed> {
        let topic_len_width = match input.try_get_u32()? {
            MAGIC_V1 => 1,
            MAGIC_V2 => 2,
            magic => return Err(Malformed(format!("unknown message magic {magic:#x}"))),
        };
        let _crc_queue_and_user_flag = take(&mut input, 12)?;
        let offset = input.try_get_i64()?;
        let offset = u64::try_from(offset).map_err(|_| Malformed(format!("negative offset {offset}")))?;
        let log_offset = input.try_get_u64()?;
        let flags = input.try_get_u32()?;
        let mut take_time = |flag: u32| -> Result<u64, Malformed> {
            let time_ms = input.try_get_u64()?;
            let _address_and_port = take(&mut input, if flags & flag == 0 { 4 } else { 16 } + 4)?;
            Ok(time_ms)
        };
        let born_ms = take_time(FLAG_BORN_HOST_V6)?;
        let stored_ms = take_time(FLAG_STORE_HOST_V6)?;
        let _retries_and_transaction_offset = take(&mut input, 12)?;
        let body = take_prefixed(&mut input, 4)?;
        let _topic = take_prefixed(&mut input, topic_len_width)?;
        let properties = take_prefixed(&mut input, 2)?;
        Ok(Self { offset, identity: (log_offset, stored_ms), born_ms, flags, body, properties })
    }

    fn unwrap_batch(&self) -> Result<Vec<Self>, Malformed> {
        let mut input = self.body.clone();
        let mut entries = Vec::new();
        while !input.is_empty() {
            let _size_magic_crc_and_flag = take(&mut input, 16)?;
            let body = take_prefixed(&mut input, 4)?;
            let properties = take_prefixed(&mut input, 2)?;
            entries.push(Self {
                offset: self.offset + entries.len() as u64,
                flags: 0,
                body,
                properties,
                ..*self
            });
        }
        Ok(entries)
    }

    /// Converts the message, decompressing its body if possible.
    pub(crate) fn into_record(self) -> Record {
        let mut record = properties::decode(&self.properties);
        let mut value = self.body;
        if self.flags & FLAG_COMPRESSED != 0 {
            match compression::decompress(self.flags >> 8 & 7, &value) {
                Ok(decompressed) => value = decompressed,
                Err(error) => {
                    record.headers.push((DECOMPRESSION_ERROR_HEADER.to_owned(), error.to_string().into()));
                }
            }
        }
        record.value = Some(value);
        record.timestamp_ms.get_or_insert(self.born_ms);
        record
    }
}
