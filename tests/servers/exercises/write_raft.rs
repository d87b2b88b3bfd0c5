//! The exercise in `branches/write_raft.md` works as its page says.
//!
//! Each test plays a learner in a checkout of its own. To fill a gap, it copies the method from
//! `third.rs`, or from a variant of that file with a mistake or with other correct choices.

use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

use tempfile::TempDir;

use super::{Compiler, can_patch, patch_third_store, read_book_file};
use crate::common::{Output, repository, require, run};

/// A checkout with only the sources. Its name contains a space, to test the script's quoting.
struct Learner {
    checkout: TempDir,
}

impl Learner {
    fn new() -> Learner {
        let checkout = tempfile::Builder::new().prefix("a learner ").tempdir().unwrap();
        symlink(repository().join("src"), checkout.path().join("src")).unwrap();
        Learner { checkout }
    }

    fn start() -> Learner {
        let learner = Learner::new();
        learner.run("start").success();
        learner
    }

    /// The script, to be run from a directory other than the checkout.
    fn script(&self) -> Command {
        let mut script = Command::new(self.checkout.path().join("src/book/write_raft.sh"));
        script.env_remove("SEED").env_remove("SEEDS");
        script
    }

    fn run(&self, argument: &str) -> Output {
        run(self.script().arg(argument), "")
    }

    fn copy_path(&self) -> PathBuf {
        self.checkout.path().join("my_raft/raft.rs")
    }

    fn read_copy(&self) -> String {
        fs::read_to_string(self.copy_path()).unwrap()
    }

    fn fill_gap(&self, gap: &str, body: &str) {
        let copy = self.read_copy();
        let todo = format!("        todo!(\"{gap}\")");
        assert!(copy.contains(&todo), "{gap} is not a gap");
        fs::write(self.copy_path(), copy.replace(&todo, body)).unwrap();
    }

    /// Fills the gaps that the page lists for a stage with the methods of `solution`.
    fn fill_stage(&self, stage: usize, solution: &str) {
        for gap in gaps_of_stage(stage) {
            self.fill_gap(&gap, method_body(solution, &gap));
        }
    }

    fn solve(solution: &str) -> Learner {
        let learner = Learner::start();
        learner.fill_stage(1, solution);
        learner.fill_stage(2, solution);
        learner
    }

    /// Solves the exercise with `third.rs`, in which one passage is replaced first.
    fn solve_with_mistake((correct, wrong): (&str, &str)) -> Learner {
        let third = read_book_file("third.rs");
        assert_eq!(third.matches(correct).count(), 1, "occurrences of {correct}");
        Learner::solve(&third.replace(correct, wrong))
    }

    #[track_caller]
    fn assert_passes(&self, stage: usize) {
        self.run(&stage.to_string()).expect(0, &format!("Stage {stage}, …: passed\n"), "…");
    }

    #[track_caller]
    fn assert_fails(&self, stage: usize, report: &str) {
        let stdout = format!("Stage {stage}, …: not yet\n\n{report}");
        self.run(&stage.to_string()).expect(1, &stdout, "…");
    }
}

/// Reads the last column of the page's table of stages.
fn gaps_of_stage(stage: usize) -> Vec<String> {
    let page = read_book_file("branches/write_raft.md");
    let row = page.lines().find(|line| line.starts_with(&format!("| {stage} | "))).unwrap();
    let (_, gaps) = row.rsplit_once(" | ").unwrap();
    gaps.split('`').skip(1).step_by(2).map(String::from).collect()
}

fn method_body<'s>(source: &'s str, method: &str) -> &'s str {
    let (_, rest) = source.split_once(&format!("    fn {method}(")).expect(method);
    let (_signature, rest) = rest.split_once('\n').unwrap();
    let (body, _) = rest.split_once("\n    }\n").unwrap();
    body
}

fn lines_of_code(source: &str) -> Vec<&str> {
    let mut lines: Vec<&str> = source.lines().map(str::trim_start).collect();
    lines.retain(|line| !line.starts_with("//"));
    lines
}

#[test]
fn a_copy_passes_only_if_its_simulation_has_run_to_the_end() {
    let learner = Learner::start();
    let early_exit = "mod simulation { #[test] fn exits() { std::process::exit(0) } }";

    for copy in ["", "#[test] fn another_test() {}", early_exit] {
        fs::write(learner.copy_path(), copy).unwrap();
        learner.assert_fails(4, "The simulation has not run to its end.…");
    }
}

#[test]
fn the_only_warnings_are_about_the_learners_own_code() {
    let learner = Learner::start();
    learner.fill_gap("start_election", "let forgotten = self.term + 1;");

    // This is how a stage compiles the copy, but without the seconds that generating code takes.
    let script = ". src/book/feedback.sh; compile_copy my_raft/raft.rs --emit=metadata \
        -Aunused_doc_comments";
    let output =
        run(Command::new("bash").args(["-c", script]).current_dir(learner.checkout.path()), "");

    output.expect(0, "", "warning: unused variable: `forgotten`…: 1 warning emitted…");
}

#[test]
#[ignore = "compares texts, which a reader's note can change"]
fn the_copy_is_the_third_store_without_the_gaps_that_the_page_lists() {
    let third = read_book_file("third.rs");

    let solved = Learner::solve(&third).read_copy().replace("\"../src/book/", "\"");

    let mut solved_lines = lines_of_code(&solved);
    solved_lines.retain(|line| !line.ends_with("delete this line."));
    assert_eq!(solved_lines, lines_of_code(&third));
}

#[test]
fn each_gap_has_a_comment_with_its_stage_and_its_rule() {
    let copy = Learner::start().read_copy();

    for stage in [1, 2] {
        for gap in gaps_of_stage(stage) {
            let (before, _) = copy.split_once(&format!("    fn {gap}(")).expect(&gap);
            let (_, comment) = before.rsplit_once("/// Gap of stage ").expect(&gap);

            assert!(!comment.contains("todo!"), "{gap} has no comment");
            assert!(comment.starts_with(&stage.to_string()), "{gap}: {comment}");
            assert!(comment.contains("Figure 2") || comment.contains('§'), "{gap}: {comment}");
        }
    }
}

/// The experiments of chapters 6 to 9 wait for these lines, and must work with any solution.
#[test]
fn the_given_code_prints_the_course_of_an_election() {
    let copy = Learner::start().read_copy();

    for line in ["became a candidate", "voted for {", "elected leader"] {
        assert!(copy.contains(&format!("\"Term {{term}}: {line}")), "{line}");
    }
}

#[test]
fn starting_again_does_not_overwrite_the_learners_work() {
    let learner = Learner::start();
    fs::write(learner.copy_path(), "a day's work").unwrap();

    learner.run("start").expect(2, "", "my_raft/raft.rs already exists, …");

    assert_eq!(learner.read_copy(), "a day's work");
}

#[test]
fn git_ignores_the_copy() {
    let gitignore = fs::read_to_string(repository().join(".gitignore")).unwrap();
    assert!(gitignore.lines().any(|line| line == "/my_raft"), "{gitignore}");
}

#[test]
fn starting_needs_only_basic_programs() {
    let learner = Learner::new();
    let programs = tempfile::tempdir().unwrap();
    for name in ["bash", "dirname", "grep", "mkdir", "sed"] {
        let path = env::var_os("PATH").unwrap();
        let found = env::split_paths(&path).map(|dir| dir.join(name)).find(|file| file.exists());
        symlink(found.expect(name), programs.path().join(name)).unwrap();
    }

    let output = run(learner.script().arg("start").env("PATH", programs.path()), "");

    output.expect(0, "Created my_raft/raft.rs, with 16 gaps. …", "");
}

/// With `CDPATH`, a plain `cd src/book` may enter the `src/book` of another directory.
#[test]
fn the_copy_is_made_in_this_checkout_whatever_cdpath_says() {
    let learner = Learner::new();
    let elsewhere = tempfile::tempdir().unwrap();
    fs::create_dir_all(elsewhere.path().join("src/book")).unwrap();

    let mut script = Command::new("bash");
    script.args(["src/book/write_raft.sh", "start"]).current_dir(learner.checkout.path());
    run(script.env("CDPATH", elsewhere.path()), "").success();

    assert!(learner.copy_path().exists());
}

#[test]
fn a_stage_that_cannot_be_built_gives_no_verdict() {
    let learner = Learner::start();
    fs::write(learner.checkout.path().join("target"), "a file in the way").unwrap();

    learner.run("1").expect(2, "", "…Cannot write to target/.\n");
}

#[test]
fn wrong_commands_are_explained() {
    let learner = Learner::new();

    learner.run("1").expect(2, "", "my_raft/raft.rs does not exist yet. To create it: … start\n");
    for argument in ["", "0", "5", "1 2", "--help"] {
        learner.run(argument).expect(2, "", "usage: …");
    }
}

#[test]
#[ignore = "compiles six simulations"]
fn each_stage_needs_only_its_own_gaps_and_earlier_ones() {
    let third = read_book_file("third.rs");
    let learner = Learner::start();
    let first_gap = "…not yet\n\nThe next gap is `start_election`.\n… at my_raft/raft.rs:…";
    learner.run("1").expect(1, first_gap, "");

    learner.fill_stage(1, &third);
    learner.assert_passes(1);
    let report = learner.run("2").stdout;
    let names_gap = |gap: &String| report.contains(&format!("The next gap is `{gap}`."));
    assert!(gaps_of_stage(2).iter().any(names_gap), "{report}");

    learner.fill_stage(2, &third);
    for stage in 2..=4 {
        learner.assert_passes(stage);
    }
}

#[test]
#[ignore = "compiles four simulations"]
fn a_correct_raft_with_other_choices_passes_every_stage() {
    let patch = "tests/servers/exercises/another-raft.patch";
    require!(can_patch("third.rs", &[patch]));
    let learner = Learner::solve(&patch_third_store(patch));

    for stage in 1..=4 {
        learner.assert_passes(stage);
    }
}

/// These variants come close to violating Reported Match and Majority Commit. One adds a field, so
/// it cannot be copied into the gaps.
#[test]
#[ignore = "compiles two simulations"]
fn an_eager_follower_and_a_lazy_leader_pass_the_stages_with_a_log() {
    let compiler = Compiler::with_opt_level(1);

    for variant in ["eager-follower", "lazy-leader"] {
        let patch = format!("tests/servers/exercises/{variant}.patch");
        require!(can_patch("third.rs", &[&patch]));
        let store = patch_third_store(&patch);
        let mut simulation = Command::new(compiler.compile_simulation(&store));
        simulation.env_remove("SEED").env("SEEDS", "2000");

        for stage in ["2", "3", "4"] {
            run(simulation.env("STAGE", stage), "").success();
        }
    }
}

#[test]
#[ignore = "compiles a simulation"]
fn a_solution_in_an_earlier_copy_still_passes() {
    let learner = Learner::start();
    fs::write(learner.copy_path(), include_str!("earlier-copy.txt")).unwrap();

    // The last stage has every kind of event and every check.
    learner.assert_passes(4);
}

#[test]
#[ignore = "compiles three simulations"]
fn mistakes_that_three_nodes_cannot_show_are_found_in_the_first_stage() {
    let marks_any_peer =
        "if let Some(any) = self.peers.iter_mut().find(|peer| !peer.vote_granted) {
            any.vote_granted = true;
        }";
    let counts_a_vote_twice = ("self.peers[peer].vote_granted = true;", marks_any_peer);
    let wins_with_half = (">= self.majority()", "> self.peers.len() / 2");
    let waits_for_a_reply = ("already a majority.\n        self.tally_votes();", "");

    let cases = [
        (counts_a_vote_twice, "A, B, C, D, E", "Election Safety"),
        (wins_with_half, "A, B, C, D", "Election Safety"),
        (waits_for_a_reply, "A", "Progress"),
    ];
    for (mistake, nodes, property) in cases {
        let report = format!("…The cluster consists of {nodes}.\n…{property} is violated: …");
        Learner::solve_with_mistake(mistake).assert_fails(1, &report);
    }
}

/// `mistakes.rs` has the new leader that keeps its match indexes.
#[test]
#[ignore = "compiles four simulations"]
fn a_story_ends_at_the_event_that_breaks_a_rule_of_figure_2() {
    let ignores_later_term = ("self.become_follower(reply.term, None);", "");
    let forgets_term =
        ("self.set_hard_state(term, None);", "self.term = term; self.voted_for = None;");
    let trusts_old_reply =
        ("if reply.term < self.term {", "if reply.term < self.term && self.role != Role::Leader {");
    let uncommits = ("self.leader = None;", "self.leader = None; self.commit_index = 0;");

    let cases = [
        (ignores_later_term, 1, "'s rejection (term …)\n\nLatest Term is violated: …#latest-term"),
        (forgets_term, 4, "and restarts\n…Latest Term is violated: …#latest-term"),
        (trusts_old_reply, 3, "Match Index is violated: …#match-index"),
        (uncommits, 2, "commit index 0\n\nCommit Index is violated: …#commit-index"),
    ];
    for (mistake, stage, ending) in cases {
        Learner::solve_with_mistake(mistake).assert_fails(stage, &format!("…{ending}.\n"));
    }
}

/// Two of four nodes overlap with any three voters, so this mistake breaks no guarantee.
#[test]
#[ignore = "compiles a simulation"]
fn a_leader_that_commits_with_half_of_the_nodes_fails() {
    let upper_median =
        ("match_indexes[self.majority() - 1]", "match_indexes[self.peers.len() / 2]");

    let report = "…Majority Commit is violated: … in only 2 of 4 logs.\n…#majority-commit.\n";
    Learner::solve_with_mistake(upper_median).assert_fails(2, report);
}

/// The story must end at the false reply, not in a calm period that is stuck because of it.
#[test]
#[ignore = "compiles a simulation"]
fn a_follower_that_overlooks_a_conflict_fails_at_its_reply() {
    let checks_only_the_first_entry = (
        "if self.contains(EntryId { index, term: entry.term }) {",
        "if self.contains(EntryId { index, term: entry.term })
            || (index > prev_log.index + 1 && index <= self.last_index()) {",
    );

    let report = "…, match index 2)\n\nReported Match is violated: …\n\
                  At that index, … has `PUT x …` of term …, and … has `PUT …#reported-match.\n";
    Learner::solve_with_mistake(checks_only_the_first_entry).assert_fails(2, report);
}

#[test]
#[ignore = "compiles two simulations"]
fn a_panic_in_a_given_helper_names_the_learners_line() {
    let mistakes = [
        (
            "if !self.contains(prev_log) {",
            "if self.entry_id(prev_log.index).term != prev_log.term {",
        ),
        ("request.leader_commit.min(match_index)", "request.leader_commit + 1"),
    ];

    for (correct, wrong) in mistakes {
        let learner = Learner::solve_with_mistake((correct, wrong));
        let line = 1 + learner.read_copy().lines().position(|line| line.contains(wrong)).unwrap();

        learner.assert_fails(2, &format!("Seed …panicked at my_raft/raft.rs:{line}:…No Panics…"));
    }
}

/// A story about progress is the hardest case, because it leaves out most of the calm period.
#[test]
#[ignore = "compiles a simulation"]
fn a_learners_own_output_appears_once_for_each_event_of_the_story() {
    let prints_and_never_commits =
        ("leader_commit: self.commit_index", "leader_commit: { println!(\"built\"); 0 }");
    let learner = Learner::solve_with_mistake(prints_and_never_commits);

    let report = learner.run("2").stdout;

    let is_sent = |line: &&str| line.contains(" sends ") && line.contains(" AppendEntries ");
    let sent_count = report.lines().filter(is_sent).count();
    assert!(sent_count > 0, "{report}");
    assert_eq!(report.matches("built").count(), sent_count, "{report}");
}

#[test]
#[ignore = "compiles three simulations"]
fn a_run_with_fewer_seeds_says_so() {
    let learner = Learner::solve(&read_book_file("third.rs"));
    let run_with = |variable, value| run(learner.script().arg("1").env(variable, value), "");

    run_with("SEEDS", "5").expect(0, "…: passed, but only 5 of 10000 seeds have run\n", "…");
    run_with("SEED", "5").expect(0, "…: passed, but only seed 5 has run\n", "…");
    run_with("SEEDS", "0").expect(1, "…: not yet\n\nError: \"SEEDS must be at least 1\"\n…", "…");
}

#[test]
#[ignore = "compiles three simulations"]
fn a_raft_that_does_nothing_fails() {
    let never_campaigns = Learner::start();
    never_campaigns.fill_gap("start_election", "self.reset_election_timer();");
    for stage in [1, 4] {
        never_campaigns.assert_fails(stage, "…Progress is violated: no leader is elected.\n…");
    }

    let third = read_book_file("third.rs");
    let never_commits = Learner::solve(&third.replace(method_body(&third, "advance_commit"), ""));
    never_commits
        .assert_fails(2, "…Progress is violated: A leads, but does not apply PUT x 400.\n…");
}

/// The real threads rely on each of these lines, although no guarantee of Figure 3 does.
#[test]
#[ignore = "compiles six simulations"]
fn a_raft_that_is_safe_but_of_no_use_fails() {
    let third = read_book_file("third.rs");
    let without_timer = |method| {
        let body = method_body(&third, method);
        third.replace(body, &body.replace("self.reset_election_timer();", ""))
    };

    let cases = [
        (without_timer("start_election"), "has not reset its timer"),
        (without_timer("handle_request_vote"), "has not reset its timer"),
        (without_timer("handle_append_entries"), "has not reset its timer"),
        (third.replace("self.leader = leader;", ""), "whose field `leader` names"),
        (third.replace("reply_to: Some(sender)", "reply_to: None"), "its client gets no reply"),
        (third.replace("leader_commit: self.commit_index", "leader_commit: 0"), "B does not apply"),
    ];
    for (solution, report) in cases {
        Learner::solve(&solution).assert_fails(2, &format!("…{report}…"));
    }
}

#[test]
#[ignore = "compiles four simulations"]
fn the_last_two_stages_find_mistakes_that_the_stage_before_cannot() {
    let cases = [
        ("5-eager-truncation", 3, "Majority Commit"),
        ("7-forgotten-entries", 4, "^ The promise that will be broken: …Leader Completeness"),
    ];
    for (mistake, stage, ending) in cases {
        let patch = format!("src/book/patches/mistakes/{mistake}.patch");
        require!(can_patch("third.rs", &[&patch]));

        let learner = Learner::solve(&patch_third_store(&patch));
        learner.assert_passes(stage - 1);
        learner.assert_fails(stage, &format!("Seed …{ending} is violated: …"));
    }
}

#[test]
#[ignore = "compiles a simulation"]
fn the_story_on_the_page_is_that_of_a_node_that_votes_twice() {
    let patch = "src/book/patches/mistakes/6-two-votes.patch";
    require!(can_patch("third.rs", &[patch]));
    let page = read_book_file("branches/write_raft.md");
    let (_, rest) = page.split_once("```text\n").unwrap();
    let (story, _) = rest.split_once("```").unwrap();

    let learner = Learner::solve(&patch_third_store(patch));

    learner.run("1").expect(1, story, "…");
}
