"""Sends scripts through redis-py, and retries as src/book/manual/retries.md says.

Usage: retry.py PORT REQUEST...
Each request is an EVAL with tabs between its arguments. Prints one result per line.
"""

import sys

import redis

ATTEMPTS_MAX = 5
TIMEOUT_SECONDS = 2


def connect():
    return redis.Redis(port=int(sys.argv[1]), socket_timeout=TIMEOUT_SECONDS, decode_responses=True)


client = connect()
for request in sys.argv[2:]:
    _, script, key_count, *args = request.split("\t")

    for _attempt in range(ATTEMPTS_MAX):
        try:
            print(client.eval(script, int(key_count), *args))
            break
        except redis.ResponseError as error:
            print(error, file=sys.stderr)
        except (redis.ConnectionError, redis.TimeoutError) as error:
            print(error, file=sys.stderr)
            client.close()
            client = connect()
    else:
        sys.exit("no attempt got a result")
