"""A mutant for each wait in the connector. simulated/mutants.py runs them. Its other waits for the GPU are those of kvferry.device."""

from __future__ import annotations

from ..device.mutants import Mutant

# Each names a test of the package, with threads in place of a GPU.
_COPYING = "test_blocks_are_kept_while_an_order_copies_them"

MUTANTS = [
    Mutant("quiet at prefill", "vllm/worker/prefill.py", " and room.quiet)", ")", f"{_COPYING} and prefill", "still copies"),
    Mutant("quiet at decode", "vllm/worker/decode.py", " and load.room.quiet}", "}", f"{_COPYING} and decode", "still copies"),
    Mutant("draft", "vllm/worker/prefill.py", "after=after", "after=COMPUTED", "test_a_cache_waits_for_the_draft", "before the draft"),
]
