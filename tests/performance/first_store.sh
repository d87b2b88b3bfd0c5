#!/usr/bin/env bash
# Pipes writes into a node of the first store, and measures how far its peer falls behind:
#
#     ./tests/performance/first_store.sh [ROUNDS [LINES]]
#
# Each round starts two new nodes. Their logs are discarded, because a terminal would be the limit.
set -euo pipefail
rounds=${1:-11} line_count=${2:-10000}
here=$(CDPATH='' cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
sh "$here/src/compile.sh" kvstore-first
program=$here/target/release/kvstore-first

work=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; rm -rf "$work"' EXIT
seq -f "PUT key:%012.0f $(printf 'v%.0s' {1..64})" "$line_count" >"$work/lines"
last_key=$(printf 'key:%012d' "$line_count")

# start_node OPTION…: starts a node on a free port, and sets `port` and `pid`.
start_node() {
    : >"$work/output"
    "$program" server 0 "$@" >"$work/output" 2>/dev/null &
    pid=$! port=
    until [ -n "$port" ]; do
        kill -0 "$pid"
        port=$(sed -n 's/^Server started on port //p' "$work/output")
    done
}

now_us() {
    echo "${EPOCHREALTIME//[!0-9]/}"
}

median() {
    sort -n "$1" | sed -n "$(((rounds + 1) / 2))p"
}

for ((round = 0; round < rounds; round++)); do
    start_node
    peer_port=$port peer_pid=$pid
    start_node --peer "localhost:$peer_port"

    began=$(now_us)
    "$program" client "$port" <"$work/lines" >/dev/null
    acknowledged=$(now_us)

    # The copies arrive in order, so the peer has all writes once it has the last.
    deadline=$((SECONDS + 60))
    while [ "$("$program" client "$peer_port" GET "$last_key")" = NOT_FOUND ]; do
        ((SECONDS < deadline)) || { echo "the last write has not reached the peer" >&2; exit 1; }
        sleep 0.01
    done
    copied=$(now_us)

    echo $((line_count * 1000000 / (acknowledged - began))) >>"$work/rates"
    echo $(((copied - acknowledged) / 1000)) >>"$work/lags"
    kill "$pid" "$peer_pid"
    wait "$pid" "$peer_pid" 2>/dev/null || true
done

echo "piped writes a second: $(median "$work/rates")"
echo "ms from the last OK until the peer has all $line_count writes: $(median "$work/lags")"
