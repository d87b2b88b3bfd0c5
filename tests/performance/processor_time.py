"""Compares the processor time that two servers need for many kinds of request.

`compare_with_redis.sh commands` starts the servers, and runs this program:

    processor_time.py ROUNDS KEYS OUR_PORT OUR_PID THEIR_PORT THEIR_PID

Each kind of request is sent as one long pipeline, to both servers in turn. A rate would mostly
show how fast Python is, and what else the machine does. Processor time depends far less on either.
Each row has the median microseconds of both servers, and the middle half and the median of the
rounds' ratios. Below 1, our server needs less. This runs only on Linux.
"""

import ctypes
import random
import socket
import statistics
import sys
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass

VALUE = "v" * 64
LARGE_VALUE = "v" * 1_000_000

RELEASE_LOCK = """
if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end
return 0"""

RATE_LIMIT = """
local count = redis.call('INCR', KEYS[1])
if count == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end
return {count, redis.call('PTTL', KEYS[1])}"""


def request(*arguments: str | int) -> bytes:
    """Encodes a request in RESP. Its arguments must be ASCII."""
    encoded = f"*{len(arguments)}\r\n"
    for argument in map(str, arguments):
        encoded += f"${len(argument)}\r\n{argument}\r\n"
    return encoded.encode("ascii")


def transaction(*requests: bytes) -> bytes:
    return request("MULTI") + b"".join(requests) + request("EXEC")


@dataclass
class Server:
    port: int
    pid: int

    def processor_seconds(self) -> float:
        """Returns the time of all threads so far. /proc has it only in steps of 10 ms."""
        clock = ctypes.c_int()
        if ctypes.CDLL(None).clock_getcpuclockid(self.pid, ctypes.byref(clock)) != 0:
            sys.exit(f"the server on port {self.port} has ended")
        return time.clock_gettime(clock.value)

    def execute(self, pipeline: bytes) -> None:
        """Sends the requests, and waits for their replies. Exits if one of them is an error."""
        replies = bytearray(b"\n")
        with socket.create_connection(("127.0.0.1", self.port)) as connection:
            # The replies must be read meanwhile, or both sides would wait with full buffers.
            requests = pipeline + request("QUIT")
            threading.Thread(target=connection.sendall, args=(requests,), daemon=True).start()
            while chunk := connection.recv(1 << 20):
                replies += chunk

        # A refusal is cheap, and would look like speed. No key or value here starts with a dash.
        _, dash, error = replies.partition(b"\n-")
        if dash:
            sys.exit(f"the server on port {self.port} replies: {error.splitlines()[0].decode()}")


@dataclass
class Workload:
    name: str
    # Enough to take the slower server some tens of milliseconds.
    count: int
    next_request: Callable[[], bytes]


def stored_key(number: int) -> str:
    return f"key:{number:012}"


def fill(key_count: int) -> bytes:
    """Returns the requests that store what the workloads need."""
    small = [request("SET", stored_key(number), VALUE) for number in range(key_count)]
    return b"".join(small) + request("MSET", "large", LARGE_VALUE, "name", VALUE)


def workloads(key_count: int) -> Iterator[Workload]:
    """Returns the rows of the table. No row removes a key that a later one needs."""
    choices = random.Random(0)

    def key() -> str:
        return stored_key(choices.randrange(key_count))

    def mget(count: int) -> bytes:
        return request("MGET", *(key() for _ in range(count)))

    def mset(count: int) -> bytes:
        return request("MSET", *(part for _ in range(count) for part in (key(), VALUE)))

    def queued_sets(count: int) -> bytes:
        return transaction(*(request("SET", key(), VALUE) for _ in range(count)))

    def rename_and_back(name: str) -> bytes:
        return request("RENAME", name, "renamed") + request("RENAME", "renamed", name)

    def take_and_release_lock() -> bytes:
        take = request("SET", "lock", "owner", "NX", "PX", 9_000)
        return take + request("EVAL", RELEASE_LOCK, 1, "lock", "owner")

    def limit_rate() -> bytes:
        return request("EVAL", RATE_LIMIT, 1, f"limit:{choices.randrange(1_000)}", 60_000)

    def expire_large() -> bytes:
        return request("EXPIRE", "large", 9_000)

    def check_and_set() -> bytes:
        name = key()
        read = request("WATCH", name) + request("GET", name)
        return read + transaction(request("SET", name, VALUE))

    yield Workload("GET", 50_000, lambda: request("GET", key()))
    yield Workload("SET", 50_000, lambda: request("SET", key(), VALUE))
    yield Workload("MGET of 3 keys", 20_000, lambda: mget(3))
    yield Workload("MGET of 500 keys", 200, lambda: mget(500))
    yield Workload("MSET of 3 keys", 20_000, lambda: mset(3))
    yield Workload("MSET of 500 keys", 100, lambda: mset(500))
    yield Workload("MULTI with 2 SETs", 10_000, lambda: queued_sets(2))
    yield Workload("MULTI with 500 SETs", 100, lambda: queued_sets(500))
    yield Workload("WATCH, GET, and MULTI with a SET", 10_000, check_and_set)
    yield Workload("INCR", 50_000, lambda: request("INCR", f"count:{choices.randrange(1_000)}"))
    yield Workload("RENAME and back", 20_000, lambda: rename_and_back("name"))

    yield Workload("SET with EX", 40_000, lambda: request("SET", key(), VALUE, "EX", 9_000))
    yield Workload("GETEX", 40_000, lambda: request("GETEX", key(), "EX", 9_000))
    yield Workload("EXPIRE", 40_000, lambda: request("EXPIRE", key(), 9_000))
    yield Workload("TTL", 50_000, lambda: request("TTL", key()))

    yield Workload("SET NX, and a script that unlocks", 10_000, take_and_release_lock)
    yield Workload("a script for a rate limit", 10_000, limit_rate)

    yield Workload("SCAN of 100 keys", 1_000, lambda: request("SCAN", 0, "COUNT", 100))
    yield Workload("KEYS", 2, lambda: request("KEYS", "*7777*"))
    yield Workload("DBSIZE", 10_000, lambda: request("DBSIZE"))

    yield Workload("1 MB: GET", 50, lambda: request("GET", "large"))
    yield Workload("1 MB: SET", 50, lambda: request("SET", "large", LARGE_VALUE))
    yield Workload("1 MB: GETRANGE 0 99", 50_000, lambda: request("GETRANGE", "large", 0, 99))
    yield Workload("1 MB: EXPIRE", 50_000, expire_large)
    yield Workload("1 MB: EXPIRE in MULTI", 200, lambda: transaction(expire_large()))
    yield Workload("1 MB: RENAME and back", 200, lambda: rename_and_back("large"))
    yield Workload("1 MB: APPEND of 10 bytes", 500, lambda: request("APPEND", "large", "v" * 10))


def microseconds_per_request(server: Server, pipeline: bytes, count: int) -> float:
    before = server.processor_seconds()
    server.execute(pipeline)
    return (server.processor_seconds() - before) * 1e6 / count


def compare(workload: Workload, ours: Server, theirs: Server, rounds: int) -> None:
    """Prints one row, in the columns of compare_with_redis.sh."""
    pipeline = b"".join(workload.next_request() for _ in range(workload.count))

    our_times: list[float] = []
    their_times: list[float] = []
    turns = [(ours, our_times), (theirs, their_times)]
    for _ in range(rounds):
        for server, times in turns:
            times.append(microseconds_per_request(server, pipeline, workload.count))
        turns.reverse()

    ratios = sorted(our / their for our, their in zip(our_times, their_times, strict=True))
    medians = f"{statistics.median(our_times):12.2f} {statistics.median(their_times):12.2f}"
    middle_half = f"{ratios[rounds // 4]:6.2f} to {ratios[rounds * 3 // 4]:.2f}"
    print(f"{workload.name:41} {medians} {middle_half} {ratios[rounds // 2]:6.2f}", flush=True)


def main() -> None:
    rounds, key_count, our_port, our_pid, their_port, their_pid = map(int, sys.argv[1:])
    ours = Server(our_port, our_pid)
    theirs = Server(their_port, their_pid)

    for server in (ours, theirs):
        server.execute(fill(key_count))
    for workload in workloads(key_count):
        compare(workload, ours, theirs, rounds)


if __name__ == "__main__":
    main()
