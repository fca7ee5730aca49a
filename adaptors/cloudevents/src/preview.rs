//! Shows the message inspector the structured event that a subscriber receives.

use framegate_adaptor_api::adaptor::Preview;
use framegate_adaptor_api::payload::{Accept, Converter};
use framegate_adaptor_api::{AdaptError, Egress, FrameAdaptor};

pub(crate) fn render(
    adaptor: &dyn FrameAdaptor,
    converter: &Converter,
    message: Egress<'_>,
) -> Result<Preview, AdaptError> {
    let frame = &converter.to_event(message.frame, Accept::Default);
    Ok(Preview::from_body(adaptor.to_wire(Egress { frame, ..message })?.head))
}
