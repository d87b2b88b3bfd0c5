#!/usr/bin/env bash
# Instructions that a request costs this server, beside those that it costs in another version:
#     ./tests/performance/compare_instructions.sh               the version that users rely on; fails when one has grown by more than 3 %
#     ./tests/performance/compare_instructions.sh COMMIT        any commit
#     ./tests/performance/compare_instructions.sh FILE EDIT …   these sources after `sed -E EDIT FILE`: so you see what a part costs
# Valgrind counts them in the release itself, which one connection keeps busy with a long pipeline. What a start and the
# first 10,000 keys cost is subtracted. Counts of one program differ by 0.3 % at most, however busy the machine is.
set -eu
growth_max=3 # percent

# Requests for each of the 10,000 keys, command, options of the server, name in the table. A peer that is away makes the
# server queue each write for its link, which holds 65,536 keys.
rows='
20 GET --bind=127.0.0.1    GET
10 SET --bind=127.0.0.1    SET
 5 SET --peer=localhost:1  SET, queued for a peer
'
CDPATH='' cd "$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")/../.."
for tool in valgrind:valgrind redis-cli:redis-tools; do
    command -v "${tool%:*}" >/dev/null || { echo "${tool%:*} is missing (Debian: apt install ${tool#*:})" >&2; exit 1; }
done
compared=target/compared
rm -rf "$compared/source"
mkdir -p "$compared/source"

# take COMMIT: its sources, with this checkout's build profile.
take() { tests/performance/extract_commit.sh "$1" "$compared/source"; }

case $# in
0)
    base=$(sed -n 's/^previous_release //p' tests/compatibility/commits.txt)
    git cat-file -e "$base" 2>/dev/null || git fetch --quiet origin "$base" || {
        echo "commit $base is missing in this clone: git fetch --unshallow" >&2
        exit 1
    }
    take "$base"
    ;;
1) take "$1" ;;
*)
    cp -r Cargo.toml Cargo.lock src "$compared/source"
    while [ $# -gt 0 ]; do
        sed -E -i "$2" "$compared/source/$1"
        ! cmp -s "$1" "$compared/source/$1" || { echo "this edit changes nothing in $1: $2" >&2; exit 1; }
        shift 2
    done
    ;;
esac
cargo build --release --quiet
cargo build --release --quiet --manifest-path "$compared/source/Cargo.toml" --target-dir "$compared"

work=$(mktemp -d)
trap 'exec 2>/dev/null; kill -9 $(jobs -p) || true; wait; rm -rf "$work"' EXIT

# requests COMMAND ROUNDS: so many for each key
requests() {
    for _ in $(seq "$2"); do seq -f 'key:%012.0f' 0 9999; done |
        awk -v get="*2\r\n\$3\r\nGET\r\n\$16\r\n%s\r\n" -v set="*3\r\n\$3\r\nSET\r\n\$16\r\n%s\r\n\$64\r\n%064d\r\n" \
            -v command="$1" '{ if (command == "GET") printf get, $1; else printf set, $1, 0 }'
}

# run PROGRAM COMMAND ROUNDS OPTION: the instructions of a server from its start to its end. The requests come from a file,
# so that the server never waits for them: it would poll.
run() {
    local out=$work/${1//\//-} port
    { requests SET 1; requests "$2" "$3"; } >"$out.requests"
    rm -f "$out" # Of the last run, with another port.
    valgrind --tool=callgrind --callgrind-out-file=/dev/null "$1" server 0 "$4" >"$out" 2>"$out.count" &
    until grep -qs 'Server started' "$out"; do
        kill -0 $! || { cat "$out.count" >&2; exit 1; }
        sleep 0.05
    done
    port=$(sed -n 's/Server started on port //p' "$out")
    redis-cli -p "$port" --pipe <"$out.requests" >/dev/null
    redis-cli -p "$port" shutdown
    wait $!
    sed -n 's/.*Collected : //p' "$out.count"
}

# count PROGRAM: the instructions of one request of each row
count() {
    local rounds command option
    while read -r rounds command option _; do
        echo $((($(run "$1" "$command" "$rounds" "$option") - $(run "$1" "$command" 0 "$option")) / rounds / 10000))
    done < <(grep . <<<"$rows")
}

# Both at a time: a count does not depend on who else works.
count target/release/kvstore >"$work/this" &
counting=$!
count "$compared/release/kvstore" >"$work/other"
wait "$counting"
while read -r _ _ _ name; do echo "$name"; done < <(grep . <<<"$rows") | paste -d '|' - "$work/this" "$work/other" >"$work/all"
awk -F '|' 'BEGIN { printf "%-24s %8s %8s %8s\n", "instructions", "here", "other", "more" }
    { printf "%-24s %8d %8d %+7.1f%%\n", $1, $2, $3, 100 * ($2 / $3 - 1) }' "$work/all"
[ $# = 0 ] || exit 0
grown=$(awk -F '|' -v max="$growth_max" '$2 > $3 * (1 + max / 100) { printf "%s: %.1f %%. ", $1, 100 * ($2 / $3 - 1) }' "$work/all")
[ -z "$grown" ] || {
    echo "requests cost more instructions than at $base, and $growth_max % more is allowed. $grown" >&2
    exit 1
}
