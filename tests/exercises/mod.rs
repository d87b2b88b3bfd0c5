//! Judges programs whose verdict is known.

use crate::common::*;

/// For each step, a part of what the judge prints.
type Verdicts = [&'static str; 11];

const OK: &str = ": passed";
const COUNTER: &str = "INCR adds one";
const MISSED: &str = "has missed";
/// The first store breaks its promises for the reasons that its page names.
#[rustfmt::skip]
const FIRST: Verdicts = [
    OK, OK, "A value has", "survives `kill -9`", "In the end", MISSED, MISSED,
    COUNTER, COUNTER, COUNTER, COUNTER,
];
const EVENTUAL: Verdicts = [OK, OK, OK, OK, OK, OK, OK, COUNTER, COUNTER, COUNTER, COUNTER];
const CONSENSUS: Verdicts = [OK; 11];

/// Judges each store in each group of steps, all at the same time. A store is one of the book, or
/// the real one with this variable.
fn judge(stores: &[(&str, Verdicts)], groups: &[&[usize]], optimization: &str) {
    let folder = tempfile::tempdir().unwrap();
    let compile = |source: &str| {
        let program = format!("{}/{}", folder.path().display(), source.replace('/', "-"));
        let arguments = ["--edition=2024", optimization, "-Dwarnings", source, "-o", &program];
        run(Command::new("rustc").args(arguments), "").success();
        program
    };
    let judge = compile("tests/exercises/judge.rs");
    let real = repository().join("tests/exercises/kvstore.sh").display().to_string();
    thread::scope(|scope| {
        for (index, (store, verdicts)) in stores.iter().enumerate() {
            let words = match store.contains('=') {
                true => vec!["env".into(), store.to_string(), real.clone()],
                false => vec![compile(&format!("src/book/{store}.rs"))],
            };
            for steps in groups {
                // Each judge has its own folder beside it.
                let own = folder.path().join(format!("judge-{index}-{}", steps[0]));
                fs::hard_link(&judge, &own).unwrap();
                let words = words.clone();
                scope.spawn(move || {
                    for (step, verdict) in steps.iter().map(|step| (step, verdicts[step - 1])) {
                        let mut judge = Command::new(&own);
                        judge.arg(step.to_string()).args(&words).env("PROGRAM_OF_TESTS", binary());
                        let (judged, code) = (run(&mut judge, ""), i32::from(verdict != OK));
                        let is_right = judged.code == Some(code) && judged.stdout.contains(verdict);
                        assert!(is_right, "step {step} of {store}: {judged:?}");
                    }
                });
            }
        }
    });
}

#[test]
fn the_judge_knows_which_promise_of_one_node_broke() {
    judge(&[("first", FIRST), ("KVSTORE_RAFT=false", EVENTUAL)], &[&[1, 2, 3, 4]], "-Copt-level=0");
}

#[test]
#[ignore = "takes two minutes"]
fn the_judge_knows_which_promise_broke() {
    let of_book = [("first", FIRST), ("second", EVENTUAL), ("third", CONSENSUS)];
    let real = [("KVSTORE_RAFT=false", EVENTUAL), ("KVSTORE_RAFT=true", CONSENSUS)];
    // The last four steps take as long as the others.
    let groups: [&[usize]; 2] = [&[1, 2, 3, 4, 5, 6, 7], &[8, 9, 10, 11]];
    judge(&[&of_book[..], &real].concat(), &groups, "-Copt-level=1");
}
