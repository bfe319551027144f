"""redis-py with its default settings, and the protocol of tests/production/writer.js."""

import json
import os
import sys

from redis import Redis, RedisError


def main() -> None:
    authority = f"{os.environ['TLS']}/ca.crt" if "TLS" in os.environ else None
    password = os.environ["PASSWORD"]
    client = Redis("sentrio", password=password, ssl=bool(authority), ssl_ca_certs=authority)
    for key in map(str.strip, sys.stdin):
        transaction = client.pipeline()
        for half in "ab":
            transaction.incr(f"{key}:{half}")
        answer = ""
        try:
            transaction.execute()
        except RedisError as error:
            answer = f"{type(error).__name__}: {error}"
        print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    main()
