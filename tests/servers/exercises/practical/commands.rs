//! The commands of the chapters of Practical Raft print what the pages show.
//!
//! Each block runs in a new shell, so none can rely on the variables of another. The chapters run
//! side by side, because they mostly wait. Each has a folder and ports of its own, so none can rely
//! on the files of another.

use std::fs;
use std::net::TcpStream;
use std::ops::RangeInclusive;
use std::os::unix::fs::symlink;
use std::process::Command;

use tempfile::TempDir;

use super::{LAST_STEP, STEPS, assert_simulation_passes, can_reach_step, chapter_name};
use crate::common::sources::{find_blocks, read};
use crate::common::{
    Output, Terminal, assert_has, free_ports, in_threads, is_like, repository, require, run,
    shell_quote,
};
use crate::exercises::read_book_file;

const PAGE_PORTS: [&str; 3] = ["7101", "7102", "7103"];

/// The lines of output whose count depends on timing, with the counts that bear out the text. Every
/// other line must be as on the page, where `…` matches any text.
const VARYING_LINES: [(&str, RangeInclusive<u32>); 6] = [
    // On a fast disk, few writes share an fsync.
    ("fsyncs of the leader: 690", 1..=999),
    ("its elections: 5", 2..=20),
    ("its pre-votes: 4", 2..=20),
    ("leaders so far: 2", 2..=10),
    ("lines in the file: 1003", 1002..=1020),
    // Compaction may be a tick behind.
    ("lines in the file: 65", 3..=900),
];

/// Stands in for a reader's copy of the repository.
struct Checkout {
    folder: TempDir,
    first_port: u16,
}

impl Checkout {
    fn new() -> Checkout {
        let checkout = Checkout { folder: tempfile::tempdir().unwrap(), first_port: free_ports(3) };
        let book = checkout.folder.path().join("src/book");
        fs::create_dir_all(&book).unwrap();
        for name in ["third.rs", "simulation.rs", "patches"] {
            symlink(repository().join("src/book").join(name), book.join(name)).unwrap();
        }
        let functions = checkout.replace_ports(&read_book_file("practical_nodes.sh"));
        fs::write(book.join("practical_nodes.sh"), functions).unwrap();
        checkout
    }

    fn replace_ports(&self, text: &str) -> String {
        // Replace whole numbers in one pass, because a free port may contain one of the page's.
        let mut replaced = String::new();
        for piece in text.split_inclusive(|character: char| !character.is_ascii_digit()) {
            let mut ports = PAGE_PORTS.into_iter().zip(self.first_port..);
            match ports.find(|(on_page, _)| piece.starts_with(on_page)) {
                Some((on_page, free)) => replaced += &piece.replace(on_page, &free.to_string()),
                None => replaced += piece,
            }
        }
        replaced
    }

    /// Runs a block without its `-O`, which would cost more time than it saves. A simulation still
    /// tries as many seeds as the reader's.
    fn run(&self, block: &str) -> Output {
        let script = self.replace_ports(block).replace(" -O ", " -Dwarnings ");

        let mut shell = Command::new("bash");
        shell.args(["-c", &script]).current_dir(self.folder.path());
        shell.env("SEEDS", "10000").env_remove("SEED").env_remove("STAGE");
        run(&mut shell, "")
    }

    fn assert_experiment_prints(&self, experiment: &str, shown: &str) {
        let printed = self.run(experiment).success();
        let shown = self.replace_ports(shown);

        let is_as_shown = printed.lines().count() == shown.lines().count()
            && printed.lines().zip(shown.lines()).all(|(line, shown)| is_line_like(line, shown));
        assert!(is_as_shown, "{experiment}--- printed\n{printed}--- the page\n{shown}");
        self.assert_no_node_is_left();
    }

    /// Even a paused node would accept a connection.
    fn assert_no_node_is_left(&self) {
        for port in (self.first_port..).take(PAGE_PORTS.len()) {
            assert!(TcpStream::connect(("127.0.0.1", port)).is_err(), "node {port} is left");
        }
    }
}

fn is_line_like(printed: &str, shown: &str) -> bool {
    let Some((_, counts)) = VARYING_LINES.iter().find(|(line, _)| *line == shown) else {
        // `uniq -c` indents its counts differently on each system.
        return is_like(printed.trim_start(), shown.trim_start());
    };

    let label = shown.trim_end_matches(|character: char| character.is_ascii_digit());
    let count = printed.strip_prefix(label).and_then(|digits| digits.parse().ok());
    count.is_some_and(|count| counts.contains(&count))
}

fn work_through_chapter(step: usize) {
    let name = chapter_name(step);
    let chapter = read_book_file(name);
    let blocks = find_blocks(&chapter, "sh");
    let [setup, lesson @ .., simulation] = blocks.as_slice() else {
        panic!("{name} must begin with a setup, and end with a simulation");
    };
    let mut outputs = find_blocks(&chapter, "text").into_iter();

    let checkout = Checkout::new();
    checkout.run(setup).success();

    let mut experiments = Vec::new();
    for block in lesson {
        if block.starts_with("bash ") {
            checkout.assert_experiment_prints(block, outputs.next().expect("an output"));
            experiments.push(block);
            continue;
        }

        // This block applies the chapter's patch. The reader then repeats the experiments so far.
        checkout.run(block).success();
        for experiment in &experiments {
            checkout.assert_experiment_prints(experiment, outputs.next().expect("a second output"));
        }
    }
    assert_eq!(outputs.next(), None, "{name} shows an output that no command prints");

    // The simulation gets through all seeds, so some optimization pays.
    let simulation = simulation.replace(" -O ", " -Dwarnings -Copt-level=1 ");
    assert_simulation_passes(step, &checkout.run(&simulation));
}

#[test]
fn no_setup_changes_a_folder_that_the_reader_already_has() {
    const NOTE: &str = "// A reader's note.\n";

    let checkout = Checkout::new();
    let folder = checkout.folder.path().join("practical");
    fs::create_dir(&folder).unwrap();
    fs::write(folder.join("third.rs"), NOTE).unwrap();

    for step in STEPS {
        let name = chapter_name(step);
        let output = checkout.run(find_blocks(&read_book_file(name), "sh")[0]);

        assert_eq!(read(folder.join("third.rs")), NOTE, "{name}");
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 1, "{name} has added a file");
        assert_has(output.stderr, "mkdir");
    }
}

#[test]
#[ignore = "takes two minutes"]
fn each_chapter_works_as_written() {
    require!(can_reach_step(LAST_STEP));

    in_threads(STEPS.len(), |index| work_through_chapter(STEPS[index]));
}

#[test]
#[ignore = "compiles a store"]
fn ctrl_c_leaves_no_paused_node_behind() {
    const CTRL_C: &str = "\x03";

    // The second chapter's setup is the first that compiles the store.
    require!(can_reach_step(1));
    let checkout = Checkout::new();
    let chapter = read_book_file(chapter_name(2));
    let setup = find_blocks(&chapter, "sh")[0];
    checkout.run(setup).success();

    let folder = shell_quote(checkout.folder.path().display());
    // The shell outlives the experiment. Closing the terminal would end the nodes anyway.
    let experiment = checkout.replace_ports(
        "trap : INT; bash -c '. src/book/practical_nodes.sh
        start 7101 7102; signal STOP 7101; echo paused; retry false'; echo ended; read -r line",
    );
    let mut terminal = Terminal::start(&format!("cd {folder}; {experiment}"));
    terminal.wait_for("paused\n");

    terminal.type_keys(CTRL_C);
    terminal.wait_for("ended\n");

    checkout.assert_no_node_is_left();
    terminal.type_line("");
    terminal.finish();
}
