#!/usr/bin/env bash
# Three nodes with --raft against three of etcd on this machine, in alternation, all with fsync:
#     ./tests/performance/compare_with_etcd.sh [ROW[,ROW…] [ROUNDS]]
# Without arguments it measures all rows, in about ten minutes, and prints them as Markdown: medians of five rounds, and
# of 20 deaths of a leader. As redis-benchmark has it, there are 100,000 keys, and values of 64 bytes.
#
# Building the load for etcd needs protoc with its own .proto files (Debian: protobuf-compiler and libprotobuf-dev).
#
# Two variables slow down both systems alike: ROUND_TRIP_MS delays the links between the nodes, and FSYNC_MS is added to
# each fsync. The clients' own connections are not delayed.
#     ROUND_TRIP_MS=20 FSYNC_MS=5 ./tests/performance/compare_with_etcd.sh write_1,read_1
#
# VALUE_BYTES is another size for the values of the write_ rows. The keys that are loaded beforehand keep 64 bytes.
#     VALUE_BYTES=500000 FSYNC_MS=60 ./tests/performance/compare_with_etcd.sh write_50 3
#
# BUSY_LOOPS is a number of processes that only compute, and run beside both systems during the rounds.
#     BUSY_LOOPS=2 ./tests/performance/compare_with_etcd.sh write_1,write_50 3
set -eu
round_trip_ms=${ROUND_TRIP_MS:-0} fsync_ms=${FSYNC_MS:-0}
for delay in "$round_trip_ms" "$fsync_ms"; do
    [[ $delay =~ ^(0|[1-9][0-9]*)$ ]] || { echo "ROUND_TRIP_MS and FSYNC_MS are whole milliseconds, not '$delay'" >&2; exit 2; }
done
delay_ms=$((round_trip_ms + fsync_ms))

small_value_bytes=64
value_bytes=${VALUE_BYTES:-$small_value_bytes}
# etcd refuses a request above 1.5 MiB.
if ! [[ $value_bytes =~ ^[1-9][0-9]{0,6}$ ]] || ((value_bytes > 1500000)); then
    echo "VALUE_BYTES is a number from 1 to 1500000, not '$value_bytes'" >&2
    exit 2
fi

# Row, command, clients, pipeline, nodes, requests of a round (etcd's may end sooner), name in the table.
rows='
write_1      set   1  1  leader     5000  writes, 1 client
write_50     set  50  1  leader    60000  writes, 50 clients
write_500    set 500  1  leader   100000  writes, 500 clients
write_50x16  set  50 16  leader   600000  writes, 50 clients, pipeline 16 (etcd has none)
write_follow set   1  1  follower   5000  writes, 1 client, at a follower
limit_1      set   1  1  limit      5000  writes, 1 client: a server that only replicates, in the place of kvstore
limit_50     set  50  1  limit     60000  the same, 50 clients
limit_500    set 500  1  limit    100000  the same, 500 clients
read_1       get   1  1  leader    10000  linearizable reads, 1 client
read_follow  get   1  1  follower  10000  linearizable reads, 1 client, at a follower
read_50      get  50  1  leader   120000  linearizable reads, 50 clients, at the leader
read_spread  get  51  1  all       90000  the same, 51 clients, spread over the nodes
read_50x16   get  50 16  leader  1500000  the same, at the leader, pipeline 16 (etcd has none)
fail_over    -     -  -  -            20  `kill -9` of the leader until the next acknowledged write, ms
alone        set  50  1  -        100000  writes, 50 clients, one node alone: with `--raft`, and without
'
# The server that only replicates has links of its own, which cannot be delayed.
[ "$delay_ms" = 0 ] || rows=$(grep -v '^limit_' <<<"$rows")
[ "$value_bytes" = "$small_value_bytes" ] || rows=$'\n'$(grep '^write_' <<<"$rows")
chosen=${1:-$(awk 'NF { print $1 }' <<<"$rows")} rounds=${2:-5}
for row in ${chosen//,/ }; do
    grep -q "^$row " <<<"$rows" || { echo "no row is called '$row'; these are:$rows" >&2; exit 2; }
done

# With small values, etcd's round ends after two seconds. With others, a count must end it: etcd keeps every version of
# a key, and refuses writes at its quota of 2 GB. So all rounds share 600 MB, and both systems get the same requests.
etcd_seconds=2 requests_max=1000000000
if [ "$value_bytes" != "$small_value_bytes" ]; then
    etcd_seconds=60 requests_max=$((600000000 / (value_bytes + 100) / rounds / $(wc -w <<<"${chosen//,/ }")))
fi
for row in ${chosen//,/ }; do
    read -r _ _ clients pipeline _ < <(grep "^$row " <<<"$rows")
    if [ "$row" != fail_over ] && ((requests_max < 2 * clients * pipeline)); then
        echo "$requests_max requests a round are too few for $row: choose fewer rows or rounds, or smaller values" >&2
        exit 2
    fi
done

here=$(CDPATH='' cd "$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")/../.." && pwd)
# shellcheck source=tests/performance/busy_loops.sh
source "$here/tests/performance/busy_loops.sh"
for tool in etcd:etcd-server etcdctl:etcd-client protoc:protobuf-compiler redis-cli:redis-tools redis-benchmark:redis-tools; do
    command -v "${tool%:*}" >/dev/null || { echo "${tool%:*} is missing (Debian: apt install ${tool#*:})" >&2; exit 1; }
done
[ "$fsync_ms" = 0 ] || command -v strace >/dev/null || { echo 'strace is missing (Debian: apt install strace)' >&2; exit 1; }
# A node is known by its port. A node of etcd has a second one, 10 higher, for the others.
kvstore_nodes='22001 22002 22003' etcd_nodes='22011 22012 22013' alone=22031 alone_without_raft=22032
peer_ports="$kvstore_nodes 22021 22022 22023"

# link_to PORT: where the other nodes reach this port. A delayed link listens 100 higher.
link_to() { echo "127.0.0.1:$(($1 + (round_trip_ms > 0 ? 100 : 0)))"; }

for port in $peer_ports $etcd_nodes 221{0,2}{1,2,3} $alone $alone_without_raft; do
    ! (exec 3<>"/dev/tcp/127.0.0.1/$port") 2>/dev/null || { echo "port $port is in use" >&2; exit 1; }
done
work=$(mktemp -d)
trap 'exec 2>/dev/null; kill -9 $(jobs -p) || true; wait; rm -rf "$work"' EXIT
cargo build --release --quiet --manifest-path "$here/Cargo.toml" --bins --example does_nothing
cargo build --release --quiet --locked --manifest-path "$here/tests/performance/.etcd/Cargo.toml" --target-dir "$here/target/etcd"
etcd_load=$here/target/etcd/release/etcd-load
declare -A pid

if [ "$round_trip_ms" != 0 ]; then
    for port in $peer_ports; do "$etcd_load" link "$(link_to "$port")" "$port" "$round_trip_ms" & done
fi
# etcd makes its system calls without the C library, so a preloaded library could not delay them. With -D, the server
# remains a child of this shell. strace stops a new thread at every system call until it makes a traced one. So trace
# sigaltstack too, with which each thread of Rust and Go begins.
slow_disk=()
[ "$fsync_ms" = 0 ] || slow_disk=(strace -D -f --seccomp-bpf -o /dev/null -e 'trace=fsync,fdatasync,sigaltstack'
    -e "inject=fsync,fdatasync:delay_exit=${fsync_ms}ms")

# start_kvstore PORT [options], start_etcd PORT: a node that is started again goes on with its data.
start_kvstore() {
    "${slow_disk[@]}" "$here/target/release/kvstore" server "$1" --data-dir "$work/$1" "${@:2}" >/dev/null 2>&1 &
    pid[$1]=$!
}
start_etcd() {
    local url=http://127.0.0.1
    "${slow_disk[@]}" etcd --name "$1" --data-dir "$work/$1" --log-level error \
        --listen-client-urls "$url:$1" --advertise-client-urls "$url:$1" \
        --listen-peer-urls "$url:$(($1 + 10))" --initial-advertise-peer-urls "http://$(link_to $(($1 + 10)))" \
        --initial-cluster "22011=http://$(link_to 22021),22012=http://$(link_to 22022),22013=http://$(link_to 22023)" \
        >/dev/null 2>&1 &
    pid[$1]=$!
}

# wait_for_kvstore PORT, wait_for_etcd PORT: until the node takes writes; here, until all three nodes have them.
wait_for_kvstore() {
    until [ "$(printf 'set ready 1\nwait 2 1000\n' | redis-cli -p "$1" 2>/dev/null | tail -n 1)" = 2 ]; do sleep 0.1; done
}
wait_for_etcd() { until etcdctl --endpoints "127.0.0.1:$1" endpoint health >/dev/null 2>&1; do sleep 0.1; done; }

# leader_of_kvstore, leader_of_etcd: the port of the node that leads.
leader_of_kvstore() {
    local port
    for port in $kvstore_nodes; do [ "$(redis-cli -p "$port" role | head -n 1)" != master ] || echo "$port"; done
}
leader_of_etcd() {
    etcdctl --endpoints 127.0.0.1:22011,127.0.0.1:22012,127.0.0.1:22013 endpoint status |
        awk -F', ' '$5 == "true" { sub(".*:", "", $1); print $1 }'
}

# load_kvstore COMMAND CLIENTS PIPELINE REQUESTS PORT…, and load_etcd: requests a second, and p50 in milliseconds. Where
# redis-benchmark loads several nodes, the slowest counts for each.
load_kvstore() {
    local port count=$(($# - 4)) running=()
    for port in "${@:5}"; do
        redis-benchmark -p "$port" -t "$1" -c $(($2 / count)) -P "$3" -n $(($4 / count)) -r 100000 -d "$value_bytes" --csv \
            >"$work/csv.$port" 2>/dev/null &
        running+=($!)
    done
    wait "${running[@]}"
    for port in "${@:5}"; do tail -n 1 "$work/csv.$port"; done | tr -d '"' | sort -t, -k2n |
        awk -F, -v count="$count" 'NR == 1 { print $2 * count, $5 }'
}
load_etcd() { "$etcd_load" "$1" "$2" "$etcd_seconds" "$4" "$value_bytes" "${@:5}"; }

# round FIGURES SYSTEM COMMAND …: adds a round to the figures, with the share of all processors that the load generator
# took, in percent.
round() {
    local TIMEFORMAT='%R %U %S'
    { time "load_$2" "${@:3}" >"$work/round"; } 2>"$work/time"
    awk -v processors="$(nproc)" '{ print 100 * ($2 + $3) / $1 / processors }' "$work/time" |
        paste -d ' ' "$work/round" - >>"$work/$1.figures"
}

# kill_leader SYSTEM: adds the milliseconds until the next write to its figures, and starts the node again.
kill_leader() {
    local nodes=$1_nodes leader port
    leader=$("leader_of_$1")
    disown "${pid[$leader]}" # Otherwise bash reports its death.
    "$etcd_load" fail-over "$1" "${pid[$leader]}" ${!nodes/$leader/} >>"$work/$1.figures"
    "start_$1" "$leader" $([ "$1" = etcd ] || echo --raft --advertise "$(link_to "$leader")")
    for port in ${!nodes}; do "wait_for_$1" "$port"; done
}

# in_turn ROUND ONE OTHER: both; who comes first changes every round
in_turn() { [ $(($1 % 2)) = 0 ] && echo "$2 $3" || echo "$3 $2"; }

# median FIGURES COLUMN
median() { awk -v column="$2" '{ print $column }' "$work/$1.figures" | sort -n | awk '{ a[NR] = $1 } END { print a[int((NR + 1) / 2)] }'; }

# print_row NAME FIGURES OTHER_FIGURES
print_row() {
    awk -v name="$1" -v rate="$(median "$2" 1)" -v other_rate="$(median "$3" 1)" -v p50="$(median "$2" 2)" \
        -v other_p50="$(median "$3" 2)" -v share="$(median "$2" 3)" -v other_share="$(median "$3" 3)" 'BEGIN {
            printf "| %s | %d | %d | %.2f | ", name, rate, other_rate, rate / other_rate
            if (share) printf "%.2f / %.2f | %d %% / %d %% |\n", p50, other_p50, share, other_share
            else print "| |"
        }' | sed -E ':again; s/([0-9])([0-9]{3})( \||,)/\1,\2\3/; t again'
    rm "$work/$2.figures" "$work/$3.figures"
}

"$here/target/release/examples/does_nothing" "$work" >"$work/limit" &
start_kvstore 22001 --raft --advertise "$(link_to 22001)"
for port in 22002 22003; do start_kvstore "$port" --raft --advertise "$(link_to "$port")" --peer "$(link_to 22001)"; done
for port in $etcd_nodes; do start_etcd "$port"; done
for port in $kvstore_nodes; do wait_for_kvstore "$port"; done
for port in $etcd_nodes; do wait_for_etcd "$port"; done
value_bytes=$small_value_bytes load_kvstore set 50 200 500000 22001 >/dev/null
"$etcd_load" set 500 10 500000 "$small_value_bytes" "$(leader_of_etcd)" >/dev/null

start_busy_loops

echo '| three nodes of each; requests a second | kvstore | etcd | ratio | p50, ms | load generators |'
echo '|---|---|---|---|---|---|'
for row in ${chosen//,/ }; do
    read -r _ command clients pipeline nodes requests name < <(grep "^$row " <<<"$rows")
    if [ "$delay_ms" != 0 ] && [ "$row" != fail_over ]; then
        # No more requests than fit into about two seconds.
        fitting=$((clients * pipeline * (2000 / delay_ms + 1)))
        requests=$((fitting < requests ? fitting : requests))
    fi
    requests=$((requests_max < requests ? requests_max : requests))
    case $row in
    fail_over)
        for death in $(seq "$requests"); do
            for system in $(in_turn "$death" kvstore etcd); do kill_leader "$system"; done
        done
        for system in kvstore etcd; do echo "failovers of $system, ms: $(sort -n "$work/$system.figures" | xargs)" >&2; done
        print_row "$name" kvstore etcd
        ;;
    alone)
        start_kvstore "$alone" --raft
        start_kvstore "$alone_without_raft" --fsync always
        for port in "$alone" "$alone_without_raft"; do
            until [ "$(redis-cli -p "$port" set ready 1 2>/dev/null)" = OK ]; do sleep 0.1; done
        done
        for round in $(seq "$rounds"); do
            for port in $(in_turn "$round" "$alone" "$alone_without_raft"); do
                round "$port" kvstore "$command" "$clients" "$pipeline" "$requests" "$port"
            done
        done
        print_row "$name" "$alone" "$alone_without_raft"
        ;;
    *)
        for round in $(seq "$rounds"); do
            for system in $(in_turn "$round" kvstore etcd); do
                ports=${system}_nodes ports=${!ports}
                case $nodes in
                all) ;;
                follower) ports=$(tr ' ' '\n' <<<"$ports" | grep -vx -m 1 "$("leader_of_$system")") ;;
                *) ports=$("leader_of_$system") ;;
                esac
                [ "$nodes $system" != 'limit kvstore' ] || ports=$(cat "$work/limit")
                round "$system" "$system" "$command" "$clients" "$pipeline" "$requests" $ports
            done
        done
        print_row "$name" kvstore etcd
        ;;
    esac
done
