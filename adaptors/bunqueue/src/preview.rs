//! Shows the message inspector the name and the data of the job that a worker receives.

use bytes::BytesMut;
use framegate_adaptor_api::adaptor::{Preview, readable};
use framegate_adaptor_api::payload::{Accept, Converter, MSGPACK};
use framegate_adaptor_api::{AdaptError, Egress, FrameAdaptor};

use crate::adaptor::{DataFormat, job_name};

pub(crate) fn render(
    adaptor: &dyn FrameAdaptor,
    converter: &Converter,
    message: Egress<'_>,
) -> Result<Preview, AdaptError> {
    let unwrapped = converter.wants_json(Accept::Default).then(|| converter.unwrap_event(message.frame));
    let frame = unwrapped.as_deref().unwrap_or(message.frame);
    let mut preview = Preview::new(adaptor.to_wire(Egress { frame, ..message })?);

    // `to_wire` does not know the server's conversion settings.
    let mut format =
        DataFormat { converter: converter.clone(), accept: Accept::Default, header: BytesMut::new() };
    let data = adaptor.encode_data(message.frame, &mut format)?;
    format.header.extend_from_slice(&data);
    preview.message.body = format.header.freeze();

    preview.fields.push(("name".to_owned(), job_name(frame).to_owned()));
    let data = readable(MSGPACK, &preview.message.body);
    preview.fields.extend(data.map(|data| ("data".to_owned(), data.to_string())));
    Ok(preview)
}
