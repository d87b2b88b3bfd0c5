//! Quotes the user's text in a command that a message suggests.
//!
//! The user pastes such a command into a shell. Without quotes, the shell would split the path
//! `my data` in two, and turn the cluster name `lab$1` into `lab`.

use std::fmt::Display;

/// Returns `text` as one argument for a POSIX shell, in quotes only if it needs them.
pub fn quote_for_shell(text: impl Display) -> String {
    let text = text.to_string();
    if !text.is_empty() && text.chars().all(is_literal_in_shell) {
        return text;
    }

    // Single quotes allow no escapes. So close them, add an escaped quote, and open them again.
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Returns an option with its value, such as `--cluster 'lab(2)'`.
pub fn option_for_shell(flag: &str, value: impl Display) -> String {
    // After a space, a value that begins with a hyphen would be taken for another option.
    let separator = if value.to_string().starts_with('-') { '=' } else { ' ' };
    format!("{flag}{separator}{}", quote_for_shell(value))
}

fn is_literal_in_shell(character: char) -> bool {
    character.is_alphanumeric() || "_-./:".contains(character)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_quoted_if_a_shell_would_change_it() {
        for (value, expected) in [
            ("kv-1.example:8080", "--name kv-1.example:8080"),
            ("[::1]:8080", "--name '[::1]:8080'"),
            ("it's $HOME", r"--name 'it'\''s $HOME'"),
            ("~", "--name '~'"),
            ("", "--name ''"),
            ("-x", "--name=-x"),
        ] {
            assert_eq!(option_for_shell("--name", value), expected);
        }
    }
}
