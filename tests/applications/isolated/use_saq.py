"""saq: use_saq.py fill|work. See ../backlog/__init__.py."""

import asyncio
import logging
import os
import sys
import time

from saq import Queue, Worker

PRODUCERS = 20  # saq's limit on concurrent requests
LEDGER = os.open(os.environ["LEDGER"], os.O_WRONLY | os.O_APPEND)
REDELIVERY_SECONDS = int(os.environ["REDELIVERY_SECONDS"])


def record(line):
    os.write(LEDGER, f"{line}\n".encode())


class Reporter(logging.Handler):
    def emit(self, entry):
        record(f"error: {entry.msg} {entry.exc_info and entry.exc_info[1]!r}")


async def run_job(_context, *, text):
    await asyncio.sleep(float(os.environ["JOB_SECONDS"]))
    record(text.rstrip("."))


async def fill(queue):
    jobs = int(os.environ["JOBS"])
    numbers = iter(range(jobs))

    async def produce():
        for number in numbers:
            is_delayed = number >= jobs - int(os.environ["DELAYED"])
            await queue.enqueue(
                "run_job",
                text=f"job-{number}".ljust(int(os.environ["JOB_BYTES"]), "."),
                scheduled=int(time.time()) + 1 if is_delayed else 0,
                timeout=REDELIVERY_SECONDS,
            )

    await asyncio.gather(*(produce() for _ in range(PRODUCERS)))
    # This postpones the workers' sweeps, which abort any job that has only just been dequeued.
    await queue.sweep(lock=REDELIVERY_SECONDS)


async def work(queue):
    worker = Worker(
        queue,
        [run_job],
        concurrency=int(os.environ["WORKERS"]),
        # At SIGTERM, saq waits for its periodic tasks and for its blocking reads.
        timers={"sweep": 10},
        dequeue_timeout=5,
        shutdown_grace_period_s=REDELIVERY_SECONDS,
    )
    await worker.start()


async def main():
    logging.getLogger().addHandler(Reporter(logging.ERROR))
    queue = Queue.from_url(os.environ["REDIS_URL"])
    await {"fill": fill, "work": work}[sys.argv[1]](queue)
    await queue.disconnect()


asyncio.run(main())
