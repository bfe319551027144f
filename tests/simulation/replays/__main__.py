"""Replays a failure on simulated servers, prints their messages, and checks the outcome."""

from __future__ import annotations

import argparse
import sys

from tests.simulation.replays.diagrams import PAGE, update_page
from tests.simulation.replays.replay import play
from tests.simulation.replays.scenarios import SCENARIOS
from tests.simulation.trace import echo_to_output
from tests.support.checkout.installation import ROOT
from tests.workload.platform import Broken


def main(arguments: list[str]) -> None:
    """Run the scenario that the command line names. Exit with an error if it fails."""
    parser = argparse.ArgumentParser(
        prog="./run replay",
        description=__doc__,
        epilog="\n".join(f"{name:16}{each.__doc__}" for name, each in SCENARIOS.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("name", choices=SCENARIOS)
    parser.add_argument("--seed", type=int, default=1, help="choose other latencies and IDs")
    parser.add_argument("--trace", action="store_true", help="print all RESP messages and logs")
    parser.add_argument("--write", action="store_true", help="update the diagrams on the page")
    options = parser.parse_args(arguments)
    try:
        diagrams = play(SCENARIOS[options.name], options.seed, echo_to_output(options.trace))
    except Broken as error:
        sys.exit(f"{error}\nThe replay has failed. Add --trace to see all messages.")
    for diagram in diagrams:
        print(diagram.format_timeline())
    if options.write:
        text = update_page(PAGE.read_text(encoding="utf-8"), options.name, diagrams)
        PAGE.write_text(text, encoding="utf-8")
    print(f"{PAGE.relative_to(ROOT)} explains each step.")


if __name__ == "__main__":
    main(sys.argv[1:])
