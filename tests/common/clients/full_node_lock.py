"""The owner of a lock keeps it while the node is full: full_node_lock.py PORT."""

import itertools
import sys

import redis

client = redis.Redis(port=int(sys.argv[1]), socket_timeout=60)
client.flushall()
lock = client.lock("lock", timeout=1000)
assert lock.acquire(blocking=False)

# Write ever smaller values, until there is no room for a single byte.
for length in (1000, 100, 1):
    try:
        for number in itertools.count():
            client.set(f"{length}:{number}", "x" * length)
    except redis.ResponseError as error:
        assert "maxmemory" in str(error), error

lock.extend(1000)
assert client.ttl("lock") > 1000
lock.reacquire()
assert 0 < client.ttl("lock") <= 1000
lock.release()
assert not lock.locked()
print("ok")
