//! Reads passwords without echoing them, and implements `framegate hash-password`.

use std::io::{BufRead as _, IsTerminal as _, Read as _};
use std::path::{Path, PathBuf};

use clap::Args;
use console::Term;
use framegate_adaptor_api::internal::{decode_text, read_text};
use framegate_management::identity::PasswordHash;

use super::print_line;
use crate::config::secret_warning;
use crate::exit::{Exit, FatalError};
use crate::terminal;

const PASSWORD_BYTES_MAX: usize = 4096;

#[derive(Debug, Args)]
pub(crate) struct HashPasswordArgs {
    /// Read the password from the first line of this file [default: a prompt, or standard input].
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
}

pub(crate) fn hash_password(args: &HashPasswordArgs) -> Result<Exit, FatalError> {
    let hash = PasswordHash::argon2(&read_new(args.password_file.as_deref())?).map_err(FatalError::usage)?;
    print_line(&hash.encode())?;
    Ok(Exit::Success)
}

/// Reads a new password from `file` or standard input. A terminal is asked twice, to catch typing errors.
pub(super) fn read_new(file: Option<&Path>) -> Result<String, FatalError> {
    let file = file.unwrap_or(Path::new("-"));
    let password = read(file, "New password: ")?;
    if file == "-" && can_prompt() && prompt("Repeat the new password: ")? != password {
        return Err(FatalError::usage("the passwords differ"));
    }
    Ok(password)
}

/// Reads the first line of `file`. `-` takes one line of standard input, or shows `label` on a terminal.
pub(super) fn read(file: &Path, label: &str) -> Result<String, FatalError> {
    if file == "-" && can_prompt() {
        return prompt(label);
    }
    let (source, text) = if file == "-" {
        ("standard input".to_owned(), read_stdin_line())
    } else {
        (file.display().to_string(), read_text(file))
    };
    let text = text.map_err(|e| FatalError::usage(format!("cannot read a password from {source}: {e}")))?;
    if let Some(warning) = secret_warning(&text, &source) {
        terminal::warn(warning);
    }
    check(text.lines().next().unwrap_or_default(), &source)
}

pub(super) fn can_prompt() -> bool {
    std::io::stdin().is_terminal()
}

pub(super) fn prompt(label: &str) -> Result<String, FatalError> {
    // Standard error may be redirected, so the prompt goes to the terminal itself.
    let read = || {
        let tty = std::fs::File::options().read(true).write(true).open("/dev/tty")?;
        let terminal = Term::read_write_pair(tty.try_clone()?, tty);
        terminal.write_str(label)?;
        terminal.read_secure_line()
    };
    check(&read().map_err(|e| FatalError::usage(format!("cannot prompt for a password: {e}")))?, "the prompt")
}

fn read_stdin_line() -> std::io::Result<String> {
    let mut line = Vec::new();
    std::io::stdin().lock().take(2 * PASSWORD_BYTES_MAX as u64).read_until(b'\n', &mut line)?;
    decode_text(&line)
}

fn check(password: &str, source: &str) -> Result<String, FatalError> {
    if (1..=PASSWORD_BYTES_MAX).contains(&password.len()) {
        return Ok(password.to_owned());
    }
    Err(FatalError::usage(format!(
        "invalid password from {source}: expected 1 to {PASSWORD_BYTES_MAX} bytes"
    )))
}
