//! Shows the message inspector the properties, headers and body that a MessageX consumer receives.

use framegate_adaptor_api::adaptor::Preview;
use framegate_adaptor_api::payload::{Accept, Converter};
use framegate_adaptor_api::{AdaptError, Egress, FrameAdaptor};

use crate::delivery::convert;

pub(crate) fn render(
    adaptor: &dyn FrameAdaptor,
    converter: &Converter,
    message: Egress<'_>,
) -> Result<Preview, AdaptError> {
    let frame = &convert(message.frame, converter, Accept::Default);
    adaptor.to_wire(Egress { frame, ..message }).map(Preview::new)
}
