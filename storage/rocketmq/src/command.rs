//! Encodes requests and decodes responses of the remoting protocol.
//!
//! A command is its length (4 bytes), the header's format (1), the header's length (3), the header and the body.

use std::collections::BTreeMap;

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, BufMut, Bytes, TryGetError};
use framegate_engine::EngineError;
use serde::Deserialize;

/// The largest response. RocketMQ accepts commands of up to 16 MiB, and a pull response adds a little to what
/// was sent.
pub(crate) const COMMAND_BYTES_MAX: usize = 17 << 20;
const HEADER_BYTES_MAX: usize = 1 << 20;
const REMARK_CHARS_MAX: usize = 300;

const FORMAT_JSON: u32 = 0;
const FORMAT_BINARY: u32 = 1;
const FLAG_RESPONSE: i32 = 1;
/// The protocol version of RocketMQ 4.9.7.
const VERSION: u32 = 407;

#[derive(Debug, Clone, Copy)]
pub(crate) enum RequestCode {
    Send = 10,
    Pull = 11,
    CreateTopic = 17,
    MaxOffset = 30,
    MinOffset = 31,
    Route = 105,
    ClusterInfo = 106,
    ListTopics = 206,
}

/// Response codes.
pub(crate) mod status {
    pub(crate) const SUCCESS: i32 = 0;
    pub(crate) const SYSTEM_BUSY: i32 = 2;
    pub(crate) const MESSAGE_ILLEGAL: i32 = 13;
    pub(crate) const SERVICE_NOT_AVAILABLE: i32 = 14;
    pub(crate) const NO_PERMISSION: i32 = 16;
    pub(crate) const TOPIC_NOT_EXIST: i32 = 17;
    pub(crate) const PULL_NOT_FOUND: i32 = 19;
    pub(crate) const PULL_RETRY_IMMEDIATELY: i32 = 20;
    pub(crate) const PULL_OFFSET_MOVED: i32 = 21;
    pub(crate) const SUBSCRIPTION_GROUP_NOT_EXIST: i32 = 26;
}

/// Data from a server that does not follow the protocol.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Malformed(pub(crate) String);

impl From<TryGetError> for Malformed {
    fn from(error: TryGetError) -> Self {
        Self(format!("a field of {} bytes has only {}", error.requested, error.available))
    }
}

impl From<serde_json::Error> for Malformed {
    fn from(error: serde_json::Error) -> Self {
        Self(error.to_string())
    }
}

impl From<Malformed> for EngineError {
    fn from(Malformed(reason): Malformed) -> Self {
        Self::Unavailable(format!("malformed response from RocketMQ: {reason}"))
    }
}

/// Removes `len` bytes from the front of `input`.
pub(crate) fn take(input: &mut Bytes, len: usize) -> Result<Bytes, Malformed> {
    if len > input.len() {
        return Err(TryGetError { requested: len, available: input.len() }.into());
    }
    Ok(input.split_to(len))
}

/// Removes a field that starts with its length in `width` bytes.
pub(crate) fn take_prefixed(input: &mut Bytes, width: usize) -> Result<Bytes, Malformed> {
    let len = input.try_get_uint(width)?;
    take(input, usize::try_from(len).unwrap_or(usize::MAX))
}

/// An ACL user.
pub(crate) struct Credentials {
    access_key: String,
    secret: hmac::Key,
}

impl Credentials {
    pub(crate) fn new(access_key: String, secret: &str) -> Self {
        Self { access_key, secret: hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret.as_bytes()) }
    }
}

#[derive(Clone)]
pub(crate) struct Request {
    code: RequestCode,
    fields: BTreeMap<&'static str, String>,
    pub(crate) body: Bytes,
}

impl Request {
    pub(crate) fn new(code: RequestCode) -> Self {
        Self { code, fields: BTreeMap::new(), body: Bytes::new() }
    }

    pub(crate) fn field(mut self, name: &'static str, value: impl ToString) -> Self {
        self.fields.insert(name, value.to_string());
        self
    }

    pub(crate) fn with_body(self, body: Bytes) -> Self {
        Self { body, ..self }
    }

    /// Adds the signature, which covers the values of the fields, sorted by name, and the body.
    pub(crate) fn signed(self, credentials: &Credentials) -> Self {
        let request = self.field("AccessKey", &credentials.access_key);
        let mut context = hmac::Context::with_key(&credentials.secret);
        request.fields.values().for_each(|value| context.update(value.as_bytes()));
        context.update(&request.body);
        request.field("Signature", STANDARD.encode(context.sign()))
    }

    /// Encodes everything that precedes the body. The response repeats `id`.
    pub(crate) fn encode_head(&self, id: i32) -> Vec<u8> {
        let header = serde_json::json!({
            "code": self.code as i32,
            "language": "OTHER",
            "version": VERSION,
            "opaque": id,
            "flag": 0,
            "extFields": self.fields,
        })
        .to_string();
        let mut head = Vec::with_capacity(8 + header.len());
        head.put_u32((4 + header.len() + self.body.len()) as u32);
        head.put_u32(FORMAT_JSON << 24 | header.len() as u32);
        head.put_slice(header.as_bytes());
        head
    }
}

#[derive(Debug, Deserialize)]
pub(crate) struct Response {
    pub(crate) code: i32,
    #[serde(rename = "opaque")]
    pub(crate) id: i32,
    flag: i32,
    remark: Option<String>,
    #[serde(rename = "extFields")]
    fields: Option<BTreeMap<String, String>>,
    #[serde(skip)]
    pub(crate) body: Bytes,
}

impl Response {
    /// Decodes a command without its length. Returns `None` for a request from the server.
    pub(crate) fn decode(mut input: Bytes) -> Result<Option<Self>, Malformed> {
        let word = input.try_get_u32()?;
        let len = (word & 0xff_ffff) as usize;
        if len > HEADER_BYTES_MAX {
            return Err(Malformed(format!("header of {len} bytes: expected at most {HEADER_BYTES_MAX}")));
        }
        let header = take(&mut input, len)?;
        let response = match word >> 24 {
            FORMAT_JSON => serde_json::from_slice(&header)?,
            FORMAT_BINARY => Self::decode_binary_header(header)?,
            format => return Err(Malformed(format!("unknown header format {format}"))),
        };
        Ok((response.flag & FLAG_RESPONSE != 0).then_some(Self { body: input, ..response }))
    }

    /// Decodes the binary header format, which a server with `rocketmq.serialize.type=ROCKETMQ` may use.
    fn decode_binary_header(mut input: Bytes) -> Result<Self, Malformed> {
        let text = |bytes: Bytes| String::from_utf8_lossy(&bytes).into_owned();
        let code = input.try_get_i16()?.into();
        let _language_and_version = take(&mut input, 3)?;
        let id = input.try_get_i32()?;
        let flag = input.try_get_i32()?;
        let remark = text(take_prefixed(&mut input, 4)?);
        let mut encoded = take_prefixed(&mut input, 4)?;
        let mut fields = BTreeMap::new();
        while !encoded.is_empty() {
            fields.insert(text(take_prefixed(&mut encoded, 2)?), text(take_prefixed(&mut encoded, 4)?));
        }
        Ok(Self { code, id, flag, remark: Some(remark), fields: Some(fields), body: Bytes::new() })
    }

    /// Returns a field that holds a queue offset, which is at most `i64::MAX`.
    pub(crate) fn offset(&self, name: &str) -> Result<u64, Malformed> {
        let value = self.fields.as_ref().and_then(|fields| fields.get(name));
        let value = value.ok_or_else(|| Malformed(format!("field {name} is missing")))?;
        let offset = value.parse::<i64>().ok().and_then(|offset| u64::try_from(offset).ok());
        offset.ok_or_else(|| Malformed(format!("invalid {name} {value:?}: expected an offset")))
    }

    pub(crate) fn remark(&self) -> &str {
        self.remark.as_deref().unwrap_or_default()
    }

    /// Returns the response if it reports success.
    pub(crate) fn success(self) -> Result<Self, EngineError> {
        if self.code == status::SUCCESS { Ok(self) } else { Err(self.error()) }
    }

    /// Describes a response that reports a failure.
    pub(crate) fn error(&self) -> EngineError {
        let line = self.remark().lines().next().unwrap_or_default();
        let remark: String = line.chars().take(REMARK_CHARS_MAX).collect();
        let message = format!("RocketMQ answered with code {}: {remark}", self.code);
        match self.code {
            status::NO_PERMISSION | status::SUBSCRIPTION_GROUP_NOT_EXIST => EngineError::Denied(message),
            // Version 4 reports an ACL failure as a general error.
            _ if line.contains("AclException") => EngineError::Denied(message),
            status::MESSAGE_ILLEGAL => EngineError::Invalid(message),
            _ => EngineError::Unavailable(message),
        }
    }
}
