//! Reads the body of a client's frame. Fields that the server does not use are skipped.

use super::descriptor;
use super::fields::Fields;
use super::value::{Descriptor, Item, Value};
use crate::v1::error::{self, Error};

#[derive(Debug, Clone, Copy)]
pub(in crate::v1) enum Performative<'a> {
    SaslInit {
        mechanism: &'a str,
        response: &'a [u8],
    },
    Open(Open<'a>),
    Begin(Begin),
    /// The fields, which [`Attach::read`] reads when they are needed.
    Attach(Item<'a>),
    Flow(Flow),
    Transfer(Transfer<'a>),
    Disposition(Disposition<'a>),
    Detach {
        handle: u32,
        is_closed: bool,
    },
    End,
    Close,
}

#[derive(Debug, Clone, Copy)]
pub(in crate::v1) struct Open<'a> {
    pub(in crate::v1) container_id: &'a str,
    pub(in crate::v1) hostname: Option<&'a str>,
    pub(in crate::v1) frame_max: u32,
    pub(in crate::v1) idle_timeout_ms: u32,
    pub(in crate::v1) properties: Value<'a>,
}

#[derive(Debug, Clone, Copy)]
pub(in crate::v1) struct Begin {
    pub(in crate::v1) next_outgoing_id: u32,
    pub(in crate::v1) incoming_window: u32,
}

#[derive(Debug, Clone, Copy)]
pub(in crate::v1) struct Attach<'a> {
    pub(in crate::v1) name: &'a str,
    pub(in crate::v1) handle: u32,
    /// Whether the client receives on this link.
    pub(in crate::v1) is_receiver: bool,
    pub(in crate::v1) sender_settle_mode: Option<u8>,
    pub(in crate::v1) receiver_settle_mode: Option<u8>,
    pub(in crate::v1) source: Item<'a>,
    pub(in crate::v1) target: Item<'a>,
    pub(in crate::v1) delivery_count: u32,
    /// Zero means no limit.
    pub(in crate::v1) message_bytes_max: u64,
    pub(in crate::v1) properties: Value<'a>,
}

/// The source or target that a client asks the server for.
#[derive(Debug, Clone, Copy)]
pub(in crate::v1) struct Terminus<'a> {
    pub(in crate::v1) address: Option<&'a str>,
    pub(in crate::v1) durability: u32,
    pub(in crate::v1) is_dynamic: bool,
    pub(in crate::v1) distribution_mode: Option<&'a str>,
    pub(in crate::v1) filters: Item<'a>,
    pub(in crate::v1) capabilities: Item<'a>,
}

#[derive(Debug, Clone, Copy)]
pub(in crate::v1) struct Flow {
    pub(in crate::v1) next_incoming_id: Option<u32>,
    pub(in crate::v1) incoming_window: u32,
    pub(in crate::v1) handle: Option<u32>,
    pub(in crate::v1) delivery_count: Option<u32>,
    pub(in crate::v1) credit: Option<u32>,
    pub(in crate::v1) drain: bool,
    pub(in crate::v1) echo: bool,
}

#[derive(Debug, Clone, Copy)]
pub(in crate::v1) struct Transfer<'a> {
    pub(in crate::v1) handle: u32,
    pub(in crate::v1) delivery_id: Option<u32>,
    pub(in crate::v1) format: u32,
    pub(in crate::v1) is_settled: bool,
    pub(in crate::v1) has_more: bool,
    pub(in crate::v1) is_aborted: bool,
    pub(in crate::v1) payload: &'a [u8],
}

#[derive(Debug, Clone, Copy)]
pub(in crate::v1) struct Disposition<'a> {
    /// Whether it concerns deliveries that the client has received.
    pub(in crate::v1) is_receiver: bool,
    pub(in crate::v1) first: u32,
    pub(in crate::v1) last: u32,
    pub(in crate::v1) is_settled: bool,
    pub(in crate::v1) state: Item<'a>,
}

impl<'a> Performative<'a> {
    pub(in crate::v1) fn parse(mut body: &'a [u8]) -> Result<Self, Error> {
        let item = Item::parse(&mut body)?;
        let unknown = || Error::new(error::DECODE_ERROR, "a frame does not start with a performative");
        let Some((Descriptor::Known(code), list)) = item.value.described() else { return Err(unknown()) };
        Ok(match code {
            descriptor::TRANSFER => Self::Transfer(Transfer::read(Fields::new("transfer", list)?, body)?),
            descriptor::DISPOSITION => {
                Self::Disposition(Disposition::read(Fields::new("disposition", list)?)?)
            }
            descriptor::FLOW => Self::Flow(Flow::read(Fields::new("flow", list)?)?),
            descriptor::ATTACH => Self::Attach(item),
            descriptor::DETACH => {
                let mut fields = Fields::new("detach", list)?;
                Self::Detach { handle: fields.required_number("handle")?, is_closed: fields.flag("closed")? }
            }
            descriptor::BEGIN => {
                let mut fields = Fields::new("begin", list)?;
                Self::Begin(Begin {
                    next_outgoing_id: fields.skip(1).required_number("next-outgoing-id")?,
                    incoming_window: fields.required_number("incoming-window")?,
                })
            }
            descriptor::END => Self::End,
            descriptor::OPEN => Self::Open(Open::read(Fields::new("open", list)?)?),
            descriptor::CLOSE => Self::Close,
            descriptor::SASL_INIT => {
                let mut fields = Fields::new("sasl-init", list)?;
                Self::SaslInit {
                    mechanism: fields.required_text("mechanism")?,
                    response: fields.binary("initial-response")?.unwrap_or_default(),
                }
            }
            _ => return Err(unknown()),
        })
    }
}

impl<'a> Open<'a> {
    fn read(mut fields: Fields<'a>) -> Result<Self, Error> {
        Ok(Self {
            container_id: fields.text("container-id")?.unwrap_or_default(),
            hostname: fields.text("hostname")?,
            frame_max: fields.number("max-frame-size")?.unwrap_or(u32::MAX),
            idle_timeout_ms: fields.skip(1).number("idle-time-out")?.unwrap_or(0),
            properties: fields.skip(4).any().value,
        })
    }
}

impl<'a> Attach<'a> {
    /// Reads an encoded `attach`.
    pub(in crate::v1) fn read(mut encoded: &'a [u8]) -> Result<Self, Error> {
        let list = Item::parse(&mut encoded)?.value.described().map_or(Value::Null, |(_, list)| list);
        let mut fields = Fields::new("attach", list)?;
        Ok(Self {
            name: fields.required_text("name")?,
            handle: fields.required_number("handle")?,
            is_receiver: fields.flag("role")?,
            sender_settle_mode: fields.number("snd-settle-mode")?,
            receiver_settle_mode: fields.number("rcv-settle-mode")?,
            source: fields.any(),
            target: fields.any(),
            delivery_count: fields.skip(2).number("initial-delivery-count")?.unwrap_or(0),
            message_bytes_max: fields.number("max-message-size")?.unwrap_or(0),
            properties: fields.skip(2).any().value,
        })
    }

    /// Returns the server's end of the link: the source of a receiver, or the target of a sender.
    pub(in crate::v1) fn terminus(&self) -> Result<Terminus<'a>, Error> {
        let (name, item) = if self.is_receiver { ("source", self.source) } else { ("target", self.target) };
        let mut fields = match item.value.described() {
            Some((Descriptor::Known(descriptor::SOURCE | descriptor::TARGET), list)) => {
                Fields::new(name, list)?
            }
            Some((Descriptor::Known(descriptor::COORDINATOR), _)) => {
                return Err(Error::not_implemented("transactions"));
            }
            // Qpid Proton's anonymous sender has no target at all.
            None if !self.is_receiver && item.value == Value::Null => {
                Fields::new(name, Value::List(Default::default()))?
            }
            _ => return Err(Error::new(error::INVALID_FIELD, format!("attach has no {name}"))),
        };
        let mut terminus = Terminus {
            address: fields.text("address")?,
            durability: fields.number("durable")?.unwrap_or(0),
            is_dynamic: fields.skip(2).flag("dynamic")?,
            distribution_mode: None,
            filters: Item::default(),
            capabilities: Item::default(),
        };
        fields.skip(1);
        if self.is_receiver {
            terminus.distribution_mode = fields.text("distribution-mode")?;
            terminus.filters = fields.any();
            fields.skip(2);
        }
        terminus.capabilities = fields.any();
        Ok(terminus)
    }
}

impl Flow {
    fn read(mut fields: Fields<'_>) -> Result<Self, Error> {
        Ok(Self {
            next_incoming_id: fields.number("next-incoming-id")?,
            incoming_window: fields.required_number("incoming-window")?,
            handle: fields.skip(2).number("handle")?,
            delivery_count: fields.number("delivery-count")?,
            credit: fields.number("link-credit")?,
            drain: fields.skip(1).flag("drain")?,
            echo: fields.flag("echo")?,
        })
    }
}

impl<'a> Transfer<'a> {
    fn read(mut fields: Fields<'a>, payload: &'a [u8]) -> Result<Self, Error> {
        Ok(Self {
            handle: fields.required_number("handle")?,
            delivery_id: fields.number("delivery-id")?,
            format: fields.skip(1).number("message-format")?.unwrap_or(0),
            is_settled: fields.flag("settled")?,
            has_more: fields.flag("more")?,
            is_aborted: fields.skip(3).flag("aborted")?,
            payload,
        })
    }
}

impl<'a> Disposition<'a> {
    fn read(mut fields: Fields<'a>) -> Result<Self, Error> {
        let is_receiver = fields.flag("role")?;
        let first = fields.required_number("first")?;
        Ok(Self {
            is_receiver,
            first,
            last: fields.number("last")?.unwrap_or(first),
            is_settled: fields.flag("settled")?,
            state: fields.any(),
        })
    }
}
