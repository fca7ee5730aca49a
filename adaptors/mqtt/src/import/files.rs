//! Finds Mosquitto's files, and splits them into lines.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use framegate_adaptor_api::internal::ReadText;

/// The first bytes of `mosquitto.db`, when they are read as text.
const DATABASE_MAGIC: &str = "\0\u{fffd}\0mosquitto db";

/// A line that is neither empty nor a comment.
#[derive(Clone)]
pub(super) struct Line {
    /// `FILE:NUMBER`.
    place: String,
    pub(super) text: String,
}

impl Line {
    pub(super) fn key(&self) -> &str {
        split_word(&self.text).0
    }

    pub(super) fn value(&self) -> &str {
        split_word(&self.text).1
    }

    /// Returns the first word of the value. Mosquitto ignores what follows a number or a boolean.
    pub(super) fn word(&self) -> &str {
        split_word(self.value()).0
    }

    /// Returns a message about this line. It does not quote the line, which may hold a password.
    pub(super) fn message(&self, text: impl Display) -> String {
        format!("{}: {text}", self.place)
    }

    pub(super) fn invalid(&self, expected: &str) -> String {
        self.message(format!("invalid {} {:?}; expected {expected}", self.key(), self.value()))
    }
}

/// Splits off the first word.
pub(super) fn split_word(text: &str) -> (&str, &str) {
    text.split_once([' ', '\t']).map_or((text, ""), |(word, rest)| (word, rest.trim_ascii_start()))
}

pub(super) struct Files {
    main: PathBuf,
    /// The directory of `mosquitto.conf`.
    directory: PathBuf,
    read_text: ReadText,
}

impl Files {
    pub(super) fn new(main: &Path, read_text: ReadText) -> Self {
        let mut directory = std::path::absolute(main).unwrap_or_default();
        directory.pop();
        Self { main: main.to_owned(), directory, read_text }
    }

    /// Returns the path that an option names. A missing one is looked for below the directory of `mosquitto.conf`,
    /// and then in the directories beside that, because the files are often a copy, or a container's volumes.
    pub(super) fn locate(&self, option: &Line) -> PathBuf {
        let named = option.value().trim_matches('"').trim_end_matches(['/', '\\']);
        let suffixes = named.match_indices(['/', '\\']).map(|(at, _)| &named[at + 1..]);
        let below = std::iter::once(named).chain(suffixes.clone()).map(|path| self.directory.join(path));
        // A file of the same name in the parent directory itself is more likely to be another one.
        let parent = self.directory.parent().unwrap_or(&self.directory);
        let beside = suffixes.filter(|path| path.contains('/')).map(|path| parent.join(path));
        below.chain(beside).find(|path| path.exists()).unwrap_or_else(|| PathBuf::from(named))
    }

    pub(super) fn lines(&self, path: &Path) -> Result<Vec<Line>, String> {
        let text = (self.read_text)(path).map_err(|error| {
            let is_elsewhere = error.kind() == std::io::ErrorKind::NotFound && path != self.main;
            let advice = format!("; if it is in a container, copy it to {:?}", self.directory);
            format!("cannot read {path:?}: {error}{}", if is_elsewhere { &advice } else { "" })
        })?;
        if text.starts_with(DATABASE_MAGIC) {
            return Err(format!(
                "{path:?} is Mosquitto's database, which cannot be imported; pass mosquitto.conf, and copy the \
                 retained messages with a bridge, as docs/guides/mosquitto.md describes"
            ));
        }
        let mut lines: Vec<Line> = Vec::new();
        for (index, text) in text.replace("\r\n", "\n").split(['\n', '\r']).map(str::trim_ascii).enumerate() {
            if !text.is_empty() && !text.starts_with('#') {
                lines
                    .push(Line { place: format!("{}:{}", path.display(), index + 1), text: text.to_owned() });
            }
        }
        // Only comments may have another encoding. A misread name or topic would match nothing, even in a `deny`.
        if let Some(line) = lines.iter().find(|line| line.text.contains(char::REPLACEMENT_CHARACTER)) {
            return Err(line.message("the line is not UTF-8 text; save the file as UTF-8"));
        }
        Ok(lines)
    }

    /// Returns the lines of the `.conf` files of an `include_dir`, in the order in which Mosquitto reads them.
    pub(super) fn included_lines(&self, option: &Line) -> Result<Vec<Line>, String> {
        let directory = self.locate(option);
        let unreadable =
            |error: std::io::Error| option.message(format!("cannot read {directory:?}: {error}"));
        let mut names = Vec::new();
        for entry in directory.read_dir().map_err(unreadable)? {
            names.push(entry.map_err(unreadable)?.file_name().to_string_lossy().into_owned());
        }
        let order =
            |name: &str| name.bytes().map(|byte| (byte.to_ascii_uppercase(), byte)).collect::<Vec<_>>();
        names.sort_by_key(|name| order(name));
        let mut lines = Vec::new();
        for name in names.iter().filter(|name| name.ends_with(".conf")) {
            lines.extend(self.lines(&directory.join(name))?);
        }
        Ok(lines)
    }
}
