//! Shows the message inspector the artifact that a subscriber of a topic receives.

use bytes::BytesMut;
use framegate_adaptor_api::adaptor::Preview;
use framegate_adaptor_api::payload::{Accept, Converter};
use framegate_adaptor_api::{AdaptError, Egress, FrameAdaptor};
use serde_json::Value;

use crate::adaptor::Artifact;
use crate::document;

pub(crate) fn render(
    adaptor: &dyn FrameAdaptor,
    converter: &Converter,
    message: Egress<'_>,
) -> Result<Preview, AdaptError> {
    let frame = &converter.convert(message.frame, Accept::Default);
    let mut artifact = Artifact(Value::Null);
    adaptor.encode(Egress { frame, ..message }, &mut artifact, &mut BytesMut::new())?;
    Ok(Preview::from_body(document::to_string(&artifact.0).into()))
}
