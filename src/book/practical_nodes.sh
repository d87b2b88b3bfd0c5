# shellcheck shell=bash
# Starts and stops the nodes of one experiment of chapters 10 to 13.
#
# A node that outlives its experiment keeps its port, and spoils the next one. So each experiment
# runs in a shell of its own, which reads this file, and which kills its nodes however it ends.

cluster_ports=(7101 7102 7103)
wait_seconds_max=60

# The process id of each running node, indexed by its port.
pids=()

fail() {
    echo "$1. See \"If you get lost\" in the chapter." >&2
    exit 1
}

# retry COMMAND…: repeats the command until it succeeds.
retry() {
    local deadline=$((SECONDS + wait_seconds_max))
    until "$@"; do
        [ "$SECONDS" -lt "$deadline" ] || fail "'$*' still fails after $wait_seconds_max seconds"
        sleep 0.1
    done
}

# start PORT…: starts these nodes of the cluster. Each prints to practical/PORT.out.
start() {
    local port other peers
    for port in "$@"; do
        peers=()
        for other in "${cluster_ports[@]}"; do
            [ "$other" = "$port" ] || peers+=("localhost:$other")
        done

        # After a restart, `has_started` must not find the line of the earlier process.
        rm -f "practical/$port.out"
        DATA_DIR=practical practical/third "$port" "${peers[@]}" >"practical/$port.out" &
        pids[port]=$!
        retry has_started "$port"
    done
}

has_started() {
    kill -0 "${pids[$1]}" 2>/dev/null || fail "Node $1 did not start"
    grep -qs 'Server started' "practical/$1.out"
}

# signal NAME PORT…: sends these nodes a signal. STOP pauses a node, and CONT resumes it.
signal() {
    local port
    for port in "${@:2}"; do
        kill -s "$1" "${pids[port]}"
    done
}

# stop PORT…: kills these nodes, even paused ones, and waits until their ports are free.
stop() {
    local port
    for port in "$@"; do
        signal KILL "$port"
        wait "${pids[port]}"
        unset 'pids[port]'
    done 2>/dev/null
}

# Waits for the first election, and sets $leader and $follower to the ports of two running nodes.
wait_for_leader() {
    local port outputs=()
    for port in "${!pids[@]}"; do
        outputs+=("practical/$port.out")
    done
    retry grep -q 'elected leader' "${outputs[@]}"

    # shellcheck disable=SC2034 # The experiments read these variables.
    for port in "${!pids[@]}"; do
        if grep -q 'elected leader' "practical/$port.out"; then
            leader=$port
        else
            follower=$port
        fi
    done
}

# ask_many COUNT CLIENTS PORT REQUEST…: sends the request COUNT times, from CLIENTS clients at once.
# Prints each different reply once, with the number of times that it occurred.
ask_many() {
    seq "$1" | xargs -P "$2" -I{} practical/third ask "${@:3}" | sort | uniq -c
}

# accepts_write PORT: succeeds if this node gets a write committed.
accepts_write() {
    [ "$(practical/third ask "$1" PUT x 1)" = OK ]
}

trap 'stop "${!pids[@]}"' EXIT
trap 'exit 130' INT

[ -x practical/third ] || fail "practical/third has not been built"

# Remove only what the nodes of an earlier experiment wrote. Any other file is the reader's.
for port in "${cluster_ports[@]}"; do
    rm -f "practical/third-$port.log" "practical/$port.out"
done
