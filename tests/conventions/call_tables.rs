//! Checks the tables in the module documentation that list the functions on a request's path.
//!
//! A row names a function and its file. Its caller is the nearest row above it that is indented
//! less. A table that no longer matches the code would lead a reader astray, so each function must
//! be in its file, and its caller must mention it.

use std::path::Path;

use super::sources::read;
use super::{function_body, indentation};

struct CallTableRow {
    /// The row's indentation.
    depth: usize,
    function: String,
    /// The file as the table names it, relative to `src/full/` if the table's header says so, and
    /// otherwise to the directory of the table's own file.
    file: String,
    body: String,
}

#[test]
fn the_table_of_the_put_path_matches_the_code() {
    let tables = read_call_tables("src/full/lib.rs");
    assert_eq!(tables.len(), 1);
    assert_callers_match(&tables[0]);

    let lib = read("src/full/lib.rs");
    for CallTableRow { file, .. } in &tables[0] {
        let link = format!("[{file}](../src/kvstore/{file}.html)");
        assert!(lib.contains(&link), "the list below the table in lib.rs lacks {link}");
    }
}

/// The map of the full server shows the way from the first store's design into the server.
#[test]
fn the_map_of_the_source_names_functions_that_exist() {
    let map = read("src/full/README.md");
    let section = map.split("\n## ").find(|section| section.starts_with("The path of a write\n"));

    let mut function_count = 0;
    for row in
        section.expect("the map has this section").lines().filter(|line| line.starts_with('|'))
    {
        // Every second part lies between backticks: first the file, and then its functions.
        let mut names = row.split('`').skip(1).step_by(2);
        let Some(file) = names.next() else { continue };

        let code = read(format!("src/full/{file}"));
        for function in names {
            assert!(function_body(&code, function).is_some(), "{file} lacks `{function}`");
            function_count += 1;
        }
    }

    assert!(function_count >= 10, "only {function_count} functions were found");
    assert!(
        read("src/full/lib.rs").contains("# The path of a `PUT`"),
        "the map cites this heading"
    );
}

#[test]
fn the_tables_of_a_write_and_a_read_in_raft_mode_match_the_code() {
    let tables = read_call_tables("src/full/consensus/mod.rs");
    assert_eq!(tables.len(), 2);

    for table in &tables {
        assert_callers_match(table);
    }
}

#[test]
fn the_table_of_the_way_from_a_channel_to_a_socket_matches_the_code() {
    assert_only_table_matches("src/full/replication/link/mod.rs");
}

#[test]
fn the_table_of_a_handshake_matches_the_code() {
    assert_only_table_matches("src/full/peers/handshake/mod.rs");
}

#[test]
fn the_table_of_a_request_from_a_peer_matches_the_code() {
    assert_only_table_matches("src/full/node/peer_requests.rs");
}

#[test]
fn the_table_of_a_leaders_stop_matches_the_code() {
    assert_only_table_matches("src/full/consensus/departure.rs");
}

#[test]
fn the_tour_recommends_the_raft_files_of_those_tables() {
    let tour = read("src/book/branches/tour/more_raft.md");
    let (_, last_section) = tour.split_once("## Files to read whole").expect("a reading list");
    let (reading_list, _) = last_section.split_once("\n---\n").expect("a footer");

    let mut file_count = 0;
    for CallTableRow { file, .. } in read_call_tables("src/full/consensus/mod.rs").iter().flatten()
    {
        let path = match file.strip_prefix("../") {
            Some(path) if path.starts_with("raft/") => format!("src/full/{path}"),
            // The store is the subject of an earlier page.
            Some(_) => continue,
            None => format!("src/full/consensus/{file}"),
        };
        assert!(reading_list.contains(&path), "the reading list lacks {path}");
        file_count += 1;
    }

    assert!(file_count > 0, "no file was found in the tables");
}

fn assert_only_table_matches(path: &str) {
    let tables = read_call_tables(path);
    assert_eq!(tables.len(), 1);
    assert_callers_match(&tables[0]);
}

fn assert_callers_match(rows: &[CallTableRow]) {
    assert!(rows.len() > 10, "the table has only {} rows", rows.len());

    for (index, row) in rows.iter().enumerate() {
        let Some(caller) = rows[..index].iter().rfind(|above| above.depth < row.depth) else {
            continue;
        };

        // Skip the caller's own name, which may be the same as that of the function it calls.
        let body = &caller.body[caller.function.len()..];
        let is_called = body.contains(&format!("{}(", row.function));
        let is_passed_on = body.contains(&format!("::{})", row.function));
        assert!(
            is_called || is_passed_on,
            "`{}` does not call `{}`",
            caller.function,
            row.function
        );
    }
}

/// Parses the tables in a file, and looks up each function. Panics if one is not in the file that
/// its row names.
fn read_call_tables(path: &str) -> Vec<Vec<CallTableRow>> {
    let own_directory = Path::new(path).parent().expect("the file is in a directory");

    let mut tables = Vec::new();
    for after_header in read(path).split("//! function  ").skip(1) {
        let table = after_header.split("```").next().unwrap_or_default();
        let is_relative_to_root = table.trim_start().starts_with("file in src/full/ ");
        let directory = if is_relative_to_root { Path::new("src/full") } else { own_directory };

        let mut rows = Vec::new();
        for line in table.lines() {
            if let Some(row) = line.strip_prefix("//! ")
                && row.contains(".rs")
            {
                rows.push(parse_row(row, directory));
            }
        }
        tables.push(rows);
    }
    tables
}

fn parse_row(row: &str, directory: &Path) -> CallTableRow {
    let cells: Vec<&str> = row.split_whitespace().collect();
    let function = cells[0];
    let file = cells[1];

    let code = read(directory.join(file));
    let Some(body) = function_body(&code, function) else {
        panic!("{file} has no function `{function}`");
    };

    let depth = indentation(row).len();
    CallTableRow { depth, function: function.into(), file: file.into(), body: body.into() }
}
