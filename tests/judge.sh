#!/usr/bin/env bash
# Tests a program against the exercises in src/book/branches/exercises.md:
#
#     tests/judge.sh COMMAND …                run steps 1 to 11, until one fails
#     tests/judge.sh --sharding COMMAND …     run the second track, steps 12 and 13
#     tests/judge.sh --consensus COMMAND …    run the third track, steps 14 to 17
#     tests/judge.sh STEP COMMAND …           run only this step, such as the optional step 18
#     tests/judge.sh task-3 COMMAND …         run the step that task 3 adds; also for 4, 5 and 9
#
# The exit code is 0 if all steps pass, 1 if a promise is broken, and 2 if the judge cannot run.

# `sh SCRIPT` ignores the first line, and may start a shell that lacks the features of bash.
[ -n "${BASH_VERSION-}" ] || exec bash "$0" "$@"

set -u

cannot_run() {
    echo "The judge cannot run: $*" >&2
    exit 2
}

for program in dirname find mkdir mktemp mv rm; do
    command -v "$program" >/dev/null || cannot_run "the program $program is missing"
done

root=$(CDPATH='' cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd) || cannot_run "failed to find its files"
judge=$root/target/judge
sources=("$root/tests/exercises" "$root/tests/linearizability/checker" "$root/src/book/branches/exercises.md")

compile_judge() {
    # rustup installs rustc here, but the directory is not in PATH until the next login.
    local PATH=$PATH:${HOME-}/.cargo/bin
    command -v rustc >/dev/null || cannot_run "rustc is missing. Install Rust from https://rustup.rs"

    # Another run of this script may be compiling too, so build apart, and then rename.
    build_dir=$(mkdir -p "$root/target" && mktemp -d "$judge.build.XXXXXX") ||
        cannot_run "failed to write to $root/target"
    trap 'rm -rf "$build_dir"' EXIT

    rustc --edition 2024 -C opt-level=1 --out-dir "$build_dir" "$root/tests/exercises/judge.rs" ||
        cannot_run "it failed to compile. It needs Rust 1.100 or later, a C linker and room on the disk"
    mv -f "$build_dir/judge" "$judge" || cannot_run "failed to replace $judge"
    rm -rf "$build_dir"
}

# Under `ulimit -f`, let a write fail with an error that can be reported, and not with a signal.
trap '' XFSZ

# After Ctrl-C, rustc exits as it does after an error, for which this script would give advice.
trap 'exit 130' INT

# Compile the judge if it is missing or out of date. It uses only `std`, so this takes seconds.
if [ ! -s "$judge" ] || [ -n "$(find "${sources[@]}" -newer "$judge")" ]; then
    compile_judge
fi

# With this option, the script goes on if `exec` fails, as on a disk that is mounted with `noexec`.
shopt -s execfail
exec "$judge" "$@" || cannot_run "failed to start $judge"
