//! Compares a script with what the nodes do, and explains the first difference.
//!
//! Once the nodes have departed from a script, its later commands make little sense: they may ask a
//! follower to act as the leader. A diff of the whole output would mostly show such consequences.
//! So a script runs one *block* at a time, which is a group of commands with their recorded output,
//! and stops at the first block that differs.

use std::path::Path;
use std::{env, fs, mem};

use super::ScriptRunner;

/// The line between the commands of a block and their output.
const SEPARATOR: &str = "---";

/// Runs a script, and panics with an explanation if it fails. With `UPDATE_GOLDENFILES=1`, records
/// its output instead of comparing it.
pub fn run_script(path: &Path) {
    let is_recording = env::var("UPDATE_GOLDENFILES").is_ok_and(|value| value == "1");
    let result = if is_recording {
        goldenscript::run(&mut ScriptRunner::default(), path).map_err(|error| error.to_string())
    } else {
        check_script(&fs::read_to_string(path).expect("the script can be read"))
    };

    if let Err(explanation) = result {
        panic!("{}: {explanation}", path.display());
    }
}

fn check_script(script: &str) -> Result<(), String> {
    let mut runner = ScriptRunner::default();

    for block in split_into_blocks(script) {
        // Keep the block on its lines, so that goldenscript's errors have the right line numbers.
        let padding = "\n".repeat(block.first_line - 1);
        let input = format!("{padding}{}{SEPARATOR}\n", block.commands);
        let generated = goldenscript::generate(&mut runner, &input);
        let generated = generated.map_err(|error| error.to_string())?;

        let output = generated.strip_prefix(&input).expect("goldenscript repeats the commands");
        if output != block.output {
            return Err(format!(
                "the commands at line {} have another output than the recorded one\n\n{}\n\
                 Recorded:\n{}\nNow:\n{output}\nThe nodes after these commands:\n{}\n\
                 If this change is intended, record it with UPDATE_GOLDENFILES=1.",
                block.first_line,
                block.commands,
                block.output,
                runner.describe_nodes(),
            ));
        }
    }
    Ok(())
}

#[derive(Default)]
struct Block {
    /// Counts from 1.
    first_line: usize,
    /// The commands, and the comments before them.
    commands: String,
    output: String,
}

fn split_into_blocks(script: &str) -> Vec<Block> {
    let mut blocks = Vec::new();
    let mut block = Block::default();
    let mut lines = (1..).zip(script.lines());

    while let Some((line_number, line)) = lines.next() {
        if block.commands.is_empty() {
            block.first_line = line_number;
        }
        if line != SEPARATOR {
            block.commands += &format!("{line}\n");
            continue;
        }

        // The output ends at an empty line.
        for (_, output_line) in lines.by_ref().take_while(|(_, line)| !line.is_empty()) {
            block.output += &format!("{output_line}\n");
        }
        blocks.push(mem::take(&mut block));
    }

    // Only comments may follow the last block. A command there would never run.
    for line in block.commands.lines() {
        assert!(line.is_empty() || line.starts_with('#'), "add `{SEPARATOR}` after `{line}`");
    }
    blocks
}

const START: &str = "(cluster_with_leader 2)\n---\nok\n\n";

#[test]
fn a_command_that_cannot_run_is_shown_with_the_state_of_the_nodes() {
    let script = format!("{START}# n2 is no leader.\nstatus\nappend n2 n1\n---\nok\n");

    let explanation = check_script(&script).unwrap_err();

    assert!(explanation.contains("at line 7"), "{explanation}");
    assert!(explanation.contains("\n    append n2 n1\n"), "{explanation}");
    assert!(explanation.contains("n2 follower of n1 term=2"), "{explanation}");
}

#[test]
fn the_first_different_output_is_shown_with_the_state_of_the_nodes() {
    // The last command cannot run, but that may be a mere consequence.
    let script = format!("{START}wait 1\n---\nn1 explodes\n\nappend n2 n1\n---\nok\n");

    let explanation = check_script(&script).unwrap_err();

    assert!(explanation.contains("at line 5"), "{explanation}");
    assert!(
        explanation.contains("wait 1\n\nRecorded:\nn1 explodes\n\nNow:\nok\n"),
        "{explanation}"
    );
    assert!(explanation.contains("n1 leader term=2 log=[1 2] commit=2"), "{explanation}");
}
