//! The rustdoc examples of `framegate_frame`, named after their source files.

#[test]
fn builder() -> Result<(), impl std::fmt::Debug> {
    use framegate_frame::{FrameBuilder, FrameHead, FrameKind, Limits};

    let head = FrameHead::new(FrameKind::Event);
    let mut builder = FrameBuilder::new(head, [("id", "1")], 5, &Limits::GATEWAY)?;
    builder.push(b"hel")?;
    assert_eq!(builder.remaining(), 2);
    builder.push(b"lo")?;
    assert_eq!(builder.finish()?.data(), b"hello");
    Ok::<(), framegate_frame::FrameError>(())
}

#[test]
fn frame() -> Result<(), impl std::fmt::Debug> {
    use framegate_frame::{Frame, FrameKind, Limits};

    let frame = Frame::build(FrameKind::Event, [("id", "1")], b"hello", &Limits::GATEWAY)?;
    let parsed = Frame::parse(frame.into_bytes(), &Limits::GATEWAY)?;
    assert_eq!(parsed.attr("id"), Some("1"));
    assert_eq!(parsed.data(), b"hello");
    Ok::<(), framegate_frame::FrameError>(())
}
