"""The scorer HAMMING, which compares each document's payload with the query's."""

from __future__ import annotations

import numpy as np

from sentrio.node.modules.search.fields.columns import Floats
from sentrio.node.modules.search.index import READ_NS
from sentrio.node.modules.search.query.matching import Matches


def compare_payloads(matches: Matches) -> Floats:
    """Return 1 / (1 + the number of differing bits) for each of ``matches.docs``.

    The score is 0 unless both payloads exist, and have the same length.
    """
    index, payload = matches.index, matches.options.payload
    scores = np.zeros(len(matches.docs))
    if not (payload and index.schema.payload_field):
        return scores
    matches.budget.charge((READ_NS + len(payload)) * len(scores))
    bits = int.from_bytes(payload)
    for at, doc in enumerate(matches.docs):
        matches.budget.check_timeout()
        other = index.read(doc).load(index.schema.payload_field) or b""
        if len(other) == len(payload):
            scores[at] = 1 / (1 + (bits ^ int.from_bytes(other)).bit_count())
    return scores
