"""A mutant for each wait in the connector. simulated/mutants.py runs them."""

from __future__ import annotations

from ..device.mutants import Mutant

# An engine on the simulated GPU fails or gives wrong tokens. The other mutants name a test of the package, with threads in place of a GPU.
ENGINE = "looped.py"
_SLOW_COPY = "test_a_load_ends_only_after_its_copy"

MUTANTS = [
    Mutant("end of a step", "vllm/sender.py", "self._engine.wait_for_copies()", "pass", ENGINE, "failed"),
    Mutant("claim of an early cache", "vllm/stage.py", "prefix, self._copier.now())", "prefix, ())", ENGINE, "wrong"),
    Mutant("events of a claim", "vllm/early.py", "= prefix, after, True", "= prefix, (), True", "when_the_gpu_is_done", "assert"),
    Mutant("microbatches", "vllm/sender.py", " or self._engine.is_on_gpu", "", "last_microbatch", "assert"),
    Mutant("idle step", "vllm/receiver.py", "while idle and", "while False and", "an_idle_worker_waits", "assert"),
    Mutant("copies", "vllm/stage.py", "while not made.wait(LOOK_SECONDS) and", "while False and", f"{_SLOW_COPY} and arrived", "assert"),
    Mutant("inline load", "vllm/receiver.py", "self._engine.wait_for_copies()\n        if", "if", f"{_SLOW_COPY} and arrived", "assert"),
    Mutant("aborted inline load", "vllm/receiver.py", "self._engine.wait_for_copies()  #", "pass  #", f"{_SLOW_COPY} and late", "copies"),
    Mutant("quiet", "vllm/receiver.py", " or not load.room.quiet", "", f"{_SLOW_COPY} and dropped", "copies"),
]
