//! Checks that the copy buttons of the book give text that can be pasted.
//!
//! A `console` block mixes prompts, the commands of several terminals, and output. mdBook puts a
//! copy button on each `<code>` in a `<pre>`, so `src/book/build.sh` splits such a block: each
//! command gets a `<code>` of its own, and output gets none.

use crate::links::{BUILT_BOOK, sidebar_files};
use crate::sources::{read, relative_path, repository};

/// A part of a transcript in the built book.
enum Part {
    Command { prompt: String, text: String },
    Output(String),
}

/// Returns the parts of all transcripts on a page of the built book, in their order.
fn parse_parts(html: &str) -> Vec<Part> {
    let mut parts = Vec::new();
    for after_tag in html.split("<pre class=").skip(1) {
        let (element, _) = after_tag.split_once("</pre>").expect("a closing tag");

        if let Some(output) = element.strip_prefix("\"output\"><samp class=\"hljs\">") {
            let output = output.strip_suffix("</samp>").expect("a closing tag");
            assert!(!output.contains("<code"), "output has a copy button: {output}");
            parts.push(Part::Output(unescape(output)));
        } else if let Some((_, code)) = element.split_once(" data-prompt=\"") {
            let (prompt, code) = code.split_once("\">").expect("the end of the tag");
            let text = code.strip_suffix("</code>").expect("a closing tag");
            parts.push(Part::Command { prompt: unescape(prompt), text: unescape(text) });
        }
    }
    parts
}

fn unescape(html: &str) -> String {
    html.replace("&lt;", "<").replace("&gt;", ">").replace("&quot;", "\"").replace("&amp;", "&")
}

/// Returns the lines of all `console` and `text` blocks on a Markdown page.
fn read_block_lines(markdown: &str) -> Vec<&str> {
    let mut block_lines = Vec::new();

    let mut lines = markdown.lines();
    while let Some(line) = lines.next() {
        if matches!(line.trim_start(), "```console" | "```text") {
            let indent = line.len() - line.trim_start().len();
            for line in lines.by_ref().take_while(|line| line.trim_start() != "```") {
                block_lines.push(line.get(indent..).unwrap_or(""));
            }
        }
    }
    block_lines
}

/// Whether a line begins with a prompt such as `$`, `1$`, `>` or `[3](TX)>`.
fn starts_with_prompt(line: &str) -> bool {
    let Some((first_word, _)) = line.split_once(' ') else {
        return false;
    };
    let symbol = first_word.trim_start_matches(|character| "0123456789[](TX)".contains(character));
    symbol == "$" || symbol == ">"
}

#[test]
#[ignore = "needs the output of src/book/build.sh"]
fn each_copy_button_gives_one_command_in_the_book() {
    let mut command_count = 0;
    for file in sidebar_files() {
        let name = relative_path(&file);
        let html = read(repository().join(BUILT_BOOK).join(&name).with_extension("html"));

        let mut shown = String::new();
        for part in parse_parts(&html) {
            match part {
                Part::Command { prompt, text } => {
                    let joined = text.replace("\\\n", "");
                    let is_one_command = !joined.contains('\n') && !joined.ends_with('\\');
                    assert!(is_one_command, "{name}: this is not one whole command: {text}");
                    assert!(!starts_with_prompt(&text), "{name}: a prompt is copied: {text}");

                    shown.push_str(&format!("{prompt} {text}\n"));
                    command_count += 1;
                }
                Part::Output(text) => {
                    let has_command = text.lines().any(starts_with_prompt);
                    assert!(!has_command, "{name}: a command is shown as output: {text}");
                    shown.push_str(&text);
                }
            }
        }

        // Every block was split, and no character was lost on the way.
        let shown_lines: Vec<&str> = shown.lines().collect();
        assert_eq!(shown_lines, read_block_lines(&read(&file)), "{name}");
    }

    assert!(command_count > 200, "only {command_count} commands were found");
}
