"""A small shop on Sentrio: sessions, a leaderboard and a job queue.

`docs/tutorial/shop.md` walks through this file. Nothing in it knows about shards or failovers.
"""

import os
import secrets
import sys
import time
from itertools import cycle

import click
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

# There is no default, because port 6379 may belong to a Redis with data of its own.
URL = os.environ.get("REDIS_URL") or sys.exit("First run: export REDIS_URL=$(sentrio up --url)")
SESSION_SECONDS = 30 * 60

# Retries are off, so that the client cannot hide an error from us.
db = redis.from_url(URL, decode_responses=True, retry=Retry(NoBackoff(), 0), socket_timeout=60)


def add_to_cart(user: str, product: str) -> None:
    """Put a product into the user's session, and extend the session."""
    with db.pipeline() as transaction:
        transaction.hincrby(f"session:{user}", product, 1)
        transaction.expire(f"session:{user}", SESSION_SECONDS)
        transaction.execute()


def place_order(user: str, product: str) -> None:
    """Store an order, count the sale and queue the delivery: all three, or none."""
    order = f"order:{secrets.token_hex(8)}"
    with db.pipeline() as transaction:
        transaction.hset(order, mapping={"user": user, "product": product})
        transaction.zincrby("bestsellers", 1, product)
        transaction.lpush("jobs:waiting", order)
        transaction.execute()


def ship_next_order() -> dict[str, str] | None:
    """Ship the oldest order and return it, or None if there is none."""
    order = db.lmove("jobs:waiting", "jobs:running", "RIGHT", "LEFT")
    if order is None:
        return None
    details = db.hgetall(order)  # a real shop would print the label here
    with db.pipeline() as transaction:
        transaction.lrem("jobs:running", 1, order)
        transaction.lpush("jobs:done", order)
        transaction.execute()
    return details


def count_sales_and_jobs() -> tuple[int, int]:
    """Return the sales on the leaderboard and the jobs in all lists, as of one instant."""
    with db.pipeline() as transaction:
        transaction.zrange("bestsellers", 0, -1, withscores=True)
        for state in ("waiting", "running", "done"):
            transaction.llen(f"jobs:{state}")
        scores, *lengths = transaction.execute()
    return sum(int(score) for _, score in scores), sum(lengths)


@click.group()
def main() -> None:
    """Run a small shop against the server at REDIS_URL."""


@main.command()
@click.argument("user")
@click.argument("products", nargs=-1)
def cart(user: str, products: tuple[str, ...]) -> None:
    """Add PRODUCTS to the cart of USER, and show the cart."""
    for product in products:
        add_to_cart(user, product)
    items = sorted(db.hgetall(f"session:{user}").items())
    print(f"{user}'s cart:", ", ".join(f"{count} x {name}" for name, count in items) or "empty")


@main.command()
@click.argument("user")
@click.argument("products", nargs=-1, required=True)
def buy(user: str, products: tuple[str, ...]) -> None:
    """Place an order for each of the PRODUCTS."""
    for product in products:
        place_order(user, product)
        print(f"{user} ordered a {product}")


@main.command()
def bestsellers() -> None:
    """Show the three products that sell best."""
    for product, sold in db.zrange("bestsellers", 0, 2, desc=True, withscores=True):
        print(f"{sold:5.0f}  {product}")


@main.command()
def ship() -> None:
    """Ship all waiting orders."""
    while order := ship_next_order():
        print(f"Shipped a {order['product']} to {order['user']}")


@main.command()
@click.option("--seconds", default=5.0, show_default=True, help="How long the rush lasts.")
def rush(seconds: float) -> None:
    """Place orders as fast as possible, then check that each was recorded once."""
    before, _ = count_sales_and_jobs()
    products = cycle(["lamp", "desk", "lamp", "chair", "lamp", "desk"])
    end = time.monotonic() + seconds
    waits = []
    while (began := time.monotonic()) < end:
        place_order("crowd", next(products))
        waits.append(time.monotonic() - began)
    print(f"Placed {len(waits)} orders. The slowest took {max(waits, default=0):.2f} s.")
    expected = before + len(waits)
    sales, jobs = count_sales_and_jobs()
    if (sales, jobs) != (expected, expected):
        sys.exit(f"Expected {expected} orders, but found {sales} sales and {jobs} jobs.")
    print("No errors, none lost, none duplicated.")


@main.command()
def audit() -> None:
    """Check that there is exactly one job for every sale."""
    sales, jobs = count_sales_and_jobs()
    if not sales or sales != jobs:
        sys.exit(f"Something is missing: {sales} sales, {jobs} jobs.")
    print(f"The books balance: {sales} sales, {jobs} jobs.")


if __name__ == "__main__":
    try:
        main()
    except redis.ConnectionError as error:
        sys.exit(f"No connection to {URL}: {error} Run `sentrio up --wait`, and set REDIS_URL.")
