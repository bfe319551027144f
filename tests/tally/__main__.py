"""`sentrio node` with tallies."""

import sys

from sentrio.node.composition import DATA_TYPES
from sentrio.programs import run_node

from .registration import TALLY_TYPE

sys.exit(run_node(sys.argv[1:], types=(*DATA_TYPES, TALLY_TYPE)))
