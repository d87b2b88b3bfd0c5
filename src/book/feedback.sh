# shellcheck shell=bash
# What a learner is told about an attempt. `task.sh` and `write_raft.sh` read this file.

# After Ctrl-C, rustc exits as it does after an error. The script would go on, and blame the learner.
trap 'exit 130' INT

point_to_help() {
    printf '\nFor help, see "When you are stuck" in src/book/README.md.\n'
}

# compile_copy FILE OPTION…: compiles a learner's file, and shows the warnings about their code.
compile_copy() {
    local options=(--edition 2024)

    # The helpers that a gap will call are unused until it is filled, which is not a mistake.
    local before_any_comment='^([^/]|/[^/*])*'
    if grep -Eq "$before_any_comment"'todo!\(' "$1"; then
        options+=(-A dead_code -A unused_imports)
    fi
    rustc "${options[@]}" "$@"
}

# require_working_compiler FOLDER: exits with 2 unless rustc can build a correct program in FOLDER.
# If it cannot, the learner is not to blame for a copy that has failed to compile.
require_working_compiler() {
    # Like the stores, this program has a let chain, which an old compiler rejects.
    local probe='fn main() { if let Some(_) = Some(1) && true {} }'
    if ! rustc --edition 2024 -o "$1/probe" - <<<"$probe" 2>/dev/null; then
        echo "The check needs Rust 1.100 or later, a C linker, and room on the disk." >&2
        exit 2
    fi
}

# run_test PROGRAM FILTER…: runs a test of a compiled copy, and prints the end of its output.
run_test() {
    local output code=0
    # A learner's `println!` may print millions of lines, and the story comes last.
    output=$("$@" --nocapture --quiet 2>&1 | tail -n 10000) || code=$?

    # The program also succeeds if it lacks the test, or if the learner's code calls `exit(0)`.
    if [[ $code = 0 && $output != *"test result: ok. "[1-9]* ]]; then
        echo "The simulation has not run to its end. Does your copy still have its \`mod simulation\`?"
        return 1
    fi

    echo "$output"
    return "$code"
}

# Prints the last story in the output of a test. Whatever comes before it is from other runs, and
# whatever follows it is from Rust's test harness.
find_story() {
    local title='/^Seed [0-9]+ fails after |^Scenario: /'

    # `H` collects the lines, and `h` starts the collection afresh at each title.
    sed -n -E -e H -e "${title}h" -e "\$x" -e "\$p" |
        sed -n -E "$title,\$p" |
        sed '/^Error: "/,$d'
}

# Succeeds if the learner's code has printed something in this story before it panicked.
has_learners_output() {
    local story=$1
    local event_or_state='^( *[0-9]+\. |     )'
    [ -n "$(sed -E -e 1d -e '/ panicked at /,$d' -e "/$event_or_state/d" <<<"$story")" ]
}

# Explains a failure, given the output of the simulation.
explain_simulation() {
    local output=$1 story place
    story=$(find_story <<<"$output")

    if [ -z "$story" ]; then
        # The simulation could not start, is stuck, or has crashed, as in an endless recursion.
        sed -e '/^running 1 test$/d' -e '/^$/d' -e '/^Error: "/q' <<<"$output" | tail -n 20
    elif [[ $story == *$'\n'"not yet implemented"* ]]; then
        # The events before a todo!() show no mistake. Hide them, unless the learner prints values.
        if has_learners_output "$story"; then
            sed '/ panicked at /,$d' <<<"$story"
        fi

        place=$(sed -n 's/.* panicked at \(.*\):[0-9]*:$/\1/p' <<<"$story")
        # shellcheck disable=SC2016 # The backticks are part of the message.
        sed -n 's/^not yet implemented: \(.*\)/The next gap is `\1`./p' <<<"$story"
        echo "The simulation has reached the todo!() at $place."
    else
        echo "$story"
    fi
}
