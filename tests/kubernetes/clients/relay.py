"""Sends requests as an operator. A line is [host, port, word, ...], its answer [error, reply]."""

import json
import os
import ssl
import sys
from contextlib import closing

from sentrio.node.client.address import Address
from sentrio.node.client.blocking import BlockingConnection
from sentrio.node.client.errors import ErrorReply
from sentrio.node.client.login import Credentials


def main() -> None:
    login = Credentials(secret=os.environ["SENTRIO_SECRET"])
    tls = None
    if "TLS" in os.environ:
        tls = ssl.create_default_context(cafile=f"{os.environ['TLS']}/ca.crt")
        tls.check_hostname = False
    for host, port, *words in map(json.loads, sys.stdin):
        connection = BlockingConnection(Address(host, port), login, 30, tls=tls, decode=True)
        with closing(connection):
            try:
                answer = ["", connection.call(*words)]
            except (ErrorReply, OSError) as error:
                answer = [repr(error), None]
        print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    main()
