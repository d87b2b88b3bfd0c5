#!/usr/bin/env bash
# Tests a program against the exercises in src/book/exercises.md:
#
#     tests/judge.sh COMMAND …                run steps 1 to 11, until one fails
#     tests/judge.sh --sharding COMMAND …     run the second track, steps 12 and 13
#     tests/judge.sh --consensus COMMAND …    run the third track, steps 14 to 17
#     tests/judge.sh STEP COMMAND …           run only this step, such as the optional step 18
set -eu
root=$(CDPATH='' cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
judge=$root/target/judge
sources=("$root/tests/exercises" "$root/tests/linearizability/checker" "$root/src/book/exercises.md")

# Compile the judge if it is missing or out of date. It uses only `std`, so this takes seconds.
if [ ! -e "$judge" ] || [ -n "$(find "${sources[@]}" -newer "$judge")" ]; then
    mkdir -p "$root/target"

    # Another run of this script may be compiling too, so build apart, and then rename.
    build_dir=$(mktemp -d "$judge.build.XXXXXX")
    trap 'rm -rf "$build_dir"' EXIT

    # rustup installs rustc here, but the directory is not in PATH until the next login.
    PATH=$PATH:${HOME-}/.cargo/bin \
        rustc --edition 2024 -C opt-level=1 --out-dir "$build_dir" "$root/tests/exercises/judge.rs"
    mv -f "$build_dir/judge" "$judge"
    rm -rf "$build_dir"
fi

exec "$judge" "$@"
