//! Generates `docs/reference/cli.md` from the `--help` of every command.

use super::{assert_page_is_current, framegate, regex, row, table};

/// The help of one command.
struct Help {
    about: String,
    /// The title and the lines of each part, starting with `Usage`.
    parts: Vec<(String, Vec<String>)>,
}

/// A command, argument or option, and its description.
type Entry = (String, String);

impl Help {
    fn of(command: &str) -> Self {
        let text = framegate(&Vec::from_iter(command.split_whitespace().chain(["--help"])));
        let (about, rest) = text.split_once("\nUsage: ").expect("a usage line");
        let mut parts = vec![("Usage".to_owned(), Vec::new())];
        for line in rest.lines().filter(|line| !line.trim().is_empty()) {
            match line.strip_suffix(':').filter(|_| !line.starts_with(' ')) {
                Some(title) => parts.push((title.to_owned(), Vec::new())),
                None => parts.last_mut().expect("a part").1.push(line.to_owned()),
            }
        }
        Self { about: about.trim().to_owned(), parts }
    }

    /// Returns the entries of the part with this title, except for the help itself.
    fn entries(&self, title: &str) -> Vec<Entry> {
        let mut entries = Vec::<Entry>::new();
        for line in self.parts.iter().filter(|part| part.0 == title).flat_map(|part| &part.1) {
            // A long description starts on a line of its own, and is indented further than any name.
            if line.starts_with("        ") {
                entries.last_mut().expect("an entry").1 += &format!(" {}", line.trim());
            } else {
                let (name, description) = line.trim().split_once("  ").unwrap_or((line.trim(), ""));
                entries.push((name.to_owned(), description.to_owned()));
            }
        }
        entries.retain(|(name, _)| name != "help" && name != "-h, --help");
        entries
    }
}

/// Converts help text to Markdown. Outside code spans, it marks flags as code, and escapes special characters.
fn markdown(text: &str) -> String {
    let token = regex(r"`[^`]*`|--[a-z][a-z-]*|FRAMEGATE_\w+|https?://[^\s\],]*\w|[\\*<]");
    let text = token.replace_all(text.trim(), |found: &regex_lite::Captures<'_>| match &found[0] {
        code if code.starts_with('`') => code.to_owned(),
        special if special.len() == 1 => format!(r"\{special}"),
        word => format!("`{word}`"),
    });
    let text = regex(r"\.? \[default: ([^\]]*)\]").replace_all(&text, ". Default: $1");
    let text = regex(r"\.? \[possible values: ([^\]]*)\]").replace_all(&text, ". One of: $1");
    format!("{}.", text.trim_end_matches('.'))
}

fn options_table(entries: &[Entry]) -> String {
    let rows = entries.iter().map(|(name, description)| row(&[&format!("`{name}`"), &markdown(description)]));
    table(&["Argument", "Description"]) + &rows.collect::<String>()
}

/// The argument tables on the page so far, each with its command.
#[derive(Default)]
struct Tables(Vec<(String, Vec<Entry>)>);

impl Tables {
    /// Returns the table of a command, or a link to an equal one. A single row is as short as the link.
    fn table_or_link(&mut self, command: &str, entries: &[Entry]) -> String {
        if entries.len() > 1
            && let Some((earlier, _)) = self.0.iter().find(|(_, other)| other.as_slice() == entries)
        {
            let anchor = earlier.replace(' ', "-");
            return format!("\nIt takes the same arguments as [`{earlier}`](#framegate-{anchor}).\n");
        }
        self.0.push((command.to_owned(), entries.to_vec()));
        options_table(entries)
    }
}

/// Returns the section of a command, followed by those of its subcommands. `inherited` is the parent's description
/// of the client options, which a subcommand does not repeat.
fn section(command: &str, client_options: &[Entry], inherited: &str, tables: &mut Tables) -> String {
    let help = Help::of(command);
    let level = if command.contains(' ') { "####" } else { "###" };
    let mut text = format!("\n{level} framegate {command}\n\n{}\n", markdown(&help.about));
    let mut own = Vec::new();
    let mut shared = Vec::new();
    let mut examples = String::new();
    for (title, lines) in &help.parts {
        let code = String::from_iter(lines.iter().map(|line| format!("{}\n", line.trim())));
        match title.as_str() {
            "Usage" => text += &format!("\n```text\n{code}```\n"),
            "Examples" => examples = format!("\nFor example:\n\n```sh\n{code}```\n"),
            "Commands" => {}
            _ => {
                for entry in help.entries(title) {
                    let is_shared = title == "Client options" && client_options.contains(&entry);
                    if is_shared { shared.push(entry) } else { own.push(entry) }
                }
            }
        }
    }
    if !own.is_empty() {
        text += &tables.table_or_link(command, &own);
    }
    let subcommands = help.entries("Commands");
    let mut accepted = String::new();
    if !shared.is_empty() {
        let is_listed = |name: &String| own.iter().chain(&shared).any(|entry| entry.0 == *name);
        let missing = client_options.iter().filter(|(name, _)| !is_listed(name));
        let exceptions = String::from_iter(missing.map(|(name, _)| format!(", but not `{name}`")));
        accepted = format!("the [client options](#client-options){exceptions}");
        if accepted != inherited {
            let subject = if subcommands.is_empty() { "It takes" } else { "It and its subcommands take" };
            text += &format!("\n{subject} {accepted}.\n");
        }
    }
    text += &examples;
    for (name, _) in subcommands {
        text += &section(&format!("{command} {name}"), client_options, &accepted, tables);
    }
    text
}

#[test]
fn the_page_matches_the_help() {
    let help = Help::of("");
    let client_options = Help::of("pub").entries("Client options");
    let mut contents = "\n## Commands\n".to_owned();
    let mut sections = String::new();
    let mut tables = Tables::default();
    for (title, _) in help.parts.iter().filter(|(title, _)| title.ends_with(" commands")) {
        contents += &table(&[title, "Purpose"]);
        sections += &format!("\n## {title}\n");
        for (name, summary) in help.entries(title) {
            contents += &row(&[&format!("[`{name}`](#framegate-{name})"), &markdown(&summary)]);
            sections += &section(&name, &client_options, "", &mut tables);
        }
    }
    let options = format!(
        "\n## Client options\n\nThe commands that call a running server share these options.\n{}",
        options_table(&client_options)
    );
    assert_page_is_current("cli", &(contents + &options + &sections));
}
