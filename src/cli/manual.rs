//! `EMNetChain completions` and `EMNetChain man`: shell completions and the manual page, generated
//! from the clap definition.

use std::io::{self, Write};

use clap::{Command, CommandFactory as _};
use clap_complete::Shell;
use clap_mangen::{
    Man,
    roff::{Roff, roman},
};

use super::{args::Cli, help};

const PROGRAM: &str = "EMNetChain";

/// Returns the completion script for a shell.
pub(super) fn completions(shell: Shell) -> String {
    // clap_complete panics on a write error, so it does not get stdout.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), PROGRAM, &mut script);
    String::from_utf8_lossy_owned(script)
}

/// Returns one manual page for all commands. clap_mangen alone would write a page for each.
pub(super) fn man_page() -> String {
    let root = Cli::command();
    let man = Man::new(root.clone().override_usage("EMNetChain [OPTIONS] [COMMAND]"));
    let mut page = Roff::new().render();
    for section in [
        Man::render_title,
        Man::render_name_section,
        Man::render_synopsis_section,
        Man::render_description_section,
        Man::render_options_section,
    ] {
        page += &render(&man, section);
    }
    page += ".SH COMMANDS\n";
    for (path, command) in subcommands(PROGRAM, &root) {
        if !command.has_subcommands() || command.get_long_about().is_some() {
            page += &subsection(&path, command);
        }
    }
    for (title, text) in help::SECTIONS {
        page += &format!(".SH \"{}\"\n{}", title.to_uppercase(), preformatted(text));
    }
    page
}

/// Returns all commands below `parent`, depth first, each with the words that invoke it.
pub(super) fn subcommands<'a>(path: &str, parent: &'a Command) -> Vec<(String, &'a Command)> {
    let mut all = Vec::new();
    for command in parent.get_subcommands() {
        let path = format!("{path} {}", command.get_name());
        let nested = subcommands(&path, command);
        all.push((path, command));
        all.extend(nested);
    }
    all
}

fn subsection(path: &str, command: &Command) -> String {
    // Only the server's settings have headings, and the page has listed those already.
    let has_settings = command.get_arguments().any(|arg| arg.get_help_heading().is_some());
    let own = command.clone().bin_name(path).disable_help_flag(true);
    // clap_mangen's own synopsis omits the values of options.
    let usage = own.clone().render_usage().to_string();
    let own = own.override_usage(usage.trim_start_matches("Usage: ").to_owned());
    let man = Man::new(own.mut_args(|arg| if has_settings { arg.hide(true) } else { arg }));
    let mut text = format!(".SS \"{path}\"\n");
    for section in
        [Man::render_synopsis_section, Man::render_description_section, Man::render_options_section]
    {
        if let Some((_heading, body)) = render(&man, section).split_once('\n') {
            text += body;
            text += ".PP\n";
        }
    }
    if has_settings {
        text += "Accepts all server options listed above.\n";
    } else if let Some(notes) = command.get_after_long_help().or(command.get_after_help()) {
        text += &preformatted(&notes.to_string());
    }
    text
}

fn render(man: &Man, section: fn(&Man, &mut dyn Write) -> io::Result<()>) -> String {
    let mut roff = Vec::new();
    section(man, &mut roff).expect("writing to memory cannot fail");
    without_preamble(&String::from_utf8_lossy(&roff))
}

fn preformatted(text: &str) -> String {
    let mut roff = Roff::new();
    roff.control("nf", []).text([roman(text)]).control("fi", []);
    without_preamble(&roff.render())
}

/// Every rendered fragment starts with the same definitions, which the page needs only once.
fn without_preamble(roff: &str) -> String {
    roff.strip_prefix(&Roff::new().render()).unwrap_or(roff).to_owned()
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum as _;

    use super::*;
    use emnetchain_service::config::Config;

    #[test]
    fn completions_cover_nested_commands_and_settings() {
        for shell in Shell::value_variants() {
            let script = completions(*shell);
            for word in [PROGRAM, "transfer-leader", "secret-file", "abandoned-retention"] {
                assert!(script.contains(word), "{shell}: {word}");
            }
        }
    }

    #[test]
    fn the_manual_page_has_every_command_and_each_setting_once() {
        let page = man_page().replace("\\-", "-");
        assert_eq!(page.matches(".TH EMNetChain 1").count(), 1);
        assert_eq!(page.matches(".el .ds Aq").count(), 1);
        let root = Cli::command();
        for (path, command) in subcommands(PROGRAM, &root) {
            if command.has_subcommands() {
                continue;
            }
            let (_, rest) = page.split_once(&format!(".SS \"{path}\"\n")).expect(&path);
            let text = rest.split("\n.S").next().unwrap();
            let shown = command.get_arguments().filter(|arg| !arg.is_hide_set());
            let own = shown.filter(|arg| Config::key(arg.get_id().as_str()).is_none());
            for flag in own.filter_map(|arg| arg.get_long()).filter(|flag| *flag != "config") {
                assert!(text.contains(&format!("--{flag}")), "{path}: {flag}");
            }
        }
        for key in Config::KEYS {
            assert!(page.contains(&format!("--{}", key.flag())), "{}", key.name);
        }
        assert_eq!(page.matches("\\fB--gather\\fR").count(), 1);
        assert!(page.contains(".SH \"EXIT CODES\""));
    }
}
