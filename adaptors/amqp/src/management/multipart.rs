//! Finds a field in a `multipart/form-data` body (RFC 7578).

/// Returns the content of the field `name`, or `None` if the content type is another.
pub(super) fn field<'a>(content_type: &str, body: &'a [u8], name: &str) -> Result<Option<&'a [u8]>, String> {
    let media_type = content_type.split(';').next().unwrap_or_default();
    if !media_type.trim().eq_ignore_ascii_case("multipart/form-data") {
        return Ok(None);
    }
    let boundary = parameter(content_type, "boundary").filter(|boundary| (1..=70).contains(&boundary.len()));
    let boundary = boundary.ok_or("invalid Content-Type: expected a boundary of 1 to 70 characters")?;
    let delimiter = format!("\r\n--{boundary}");
    // The first delimiter need not follow a line break.
    let first = body.strip_prefix(&delimiter.as_bytes()[2..]);
    let mut rest = first.or_else(|| Some(split(body, delimiter.as_bytes())?.1)).unwrap_or_default();
    while let Some((part, next)) = split(rest, delimiter.as_bytes()).filter(|_| !rest.starts_with(b"--")) {
        if let Some((head, content)) = split(part, b"\r\n\r\n")
            && String::from_utf8_lossy(head).lines().any(|line| names_field(line, name))
        {
            return Ok(Some(content));
        }
        rest = next;
    }
    Err(format!("invalid multipart body: expected a complete field named {name}"))
}

fn names_field(header: &str, name: &str) -> bool {
    header.split_once(':').is_some_and(|(header, value)| {
        header.eq_ignore_ascii_case("content-disposition") && parameter(value, "name") == Some(name)
    })
}

fn parameter<'a>(header: &'a str, name: &str) -> Option<&'a str> {
    let mut parameters = header.split(';').filter_map(|parameter| parameter.split_once('='));
    parameters
        .find(|(key, _)| key.trim().eq_ignore_ascii_case(name))
        .map(|(_, value)| value.trim().trim_matches('"'))
}

fn split<'a>(bytes: &'a [u8], separator: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
    let start = bytes.windows(separator.len()).position(|window| window == separator)?;
    Some((&bytes[..start], &bytes[start + separator.len()..]))
}
