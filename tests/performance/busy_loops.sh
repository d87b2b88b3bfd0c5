# shellcheck shell=bash
# Sourced by the scripts that compare with Redis and etcd. BUSY_LOOPS=N makes them measure beside N
# processes that only compute, as a compiler does.
#
# The loops are jobs of the calling script. So they are in the servers' scheduling group, as in one
# terminal or container. Otherwise Linux would shield the servers from them.

busy_loops=${BUSY_LOOPS:-0}
if ! [[ $busy_loops =~ ^(0|[1-9][0-9]?)$ ]]; then
    echo "BUSY_LOOPS is a number from 0 to 99, not '$busy_loops'" >&2
    exit 2
fi

# Each loop ends by itself once the script is gone, even after a `kill -9` of the script.
start_busy_loops() {
    local loop
    for ((loop = 0; loop < busy_loops; loop++)); do
        while kill -0 $$ 2>/dev/null; do
            for _ in {1..10000}; do :; done
        done &
    done
}
