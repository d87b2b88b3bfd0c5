//! The tables of commands and limits in the manual agree with the source.

use kvstore::config::{
    Configuration, KEY_BYTES_MAX, Limits, UNAUTHENTICATED_ELEMENTS_MAX, VALUE_BYTES_MAX,
};
use kvstore::internals::command::TABLE;

use super::document::Document;
use crate::common::MIB;

#[test]
fn the_command_tables_match_the_source() {
    let text = Document::read("src/book/manual/commands.md").text;

    for spec in TABLE {
        let (arguments, summary) = spec.usage_and_summary();
        let usage = format!("{} {arguments}", spec.name).trim_end().replace('|', "\\|");
        let row = format!("| `{usage}` | {summary} |");
        assert!(!summary.is_empty() && text.lines().any(|line| line == row), "{row}");
    }

    let row_count = text.lines().filter(|line| line.starts_with("| `")).count();
    assert_eq!(row_count, TABLE.len(), "the page has a row for a command that does not exist");
}

#[test]
fn the_page_lists_the_commands_of_the_line_protocol() {
    let text = Document::read("src/book/manual/commands.md").text;
    let paragraph = text.split("\n\n").find(|text| text.starts_with("The line protocol offers"));

    let listed: Vec<&str> = paragraph.unwrap().split('`').skip(1).step_by(2).collect();
    let offered: Vec<&str> =
        TABLE.iter().filter(|spec| spec.on_lines).map(|spec| spec.name).collect();
    assert_eq!(listed, offered);
}

#[test]
fn the_limits_table_matches_the_source() {
    const KIB: usize = 1024;

    let limits = Limits::default();
    let unauthenticated_kib = limits.unauthenticated_bytes_max / KIB;
    let figures = [
        format!("{} bytes; only RESP", with_commas(KEY_BYTES_MAX)),
        format!("{} MiB", VALUE_BYTES_MAX / MIB),
        with_commas(limits.request_elements_max),
        with_commas(Configuration::default().connections_max),
        format!("{} MiB in total", limits.request_bytes_max / MIB),
        format!("{UNAUTHENTICATED_ELEMENTS_MAX} arguments and {unauthenticated_kib} KiB"),
        format!("{} s between two bytes", limits.partial_request_timeout.as_secs()),
        format!("{} s without progress", limits.write_timeout.as_secs()),
    ];

    let text = Document::read("src/book/manual/limits.md").text;
    for figure in figures {
        assert!(text.contains(&figure), "the page does not say '{figure}'");
    }
}

fn with_commas(number: usize) -> String {
    match number {
        ..1_000 => number.to_string(),
        _ => format!("{},{:03}", with_commas(number / 1_000), number % 1_000),
    }
}
