"""Runs deployments on a copy of SGLang with changed names: see `..features.refused`.

The arguments are the features that the copy has lost. Without any, it has lost only a field of Falcon-H1.
"""

from __future__ import annotations

import contextlib
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from kvferry.plugin import trust
from kvferry.plugin.unsupported import UnsupportedError
from kvferry.sglang import features

from .__main__ import RefusedError, prepare, run
from .cases import CP, EAGLE3, FP8, GLM, HEADS, LLAMA, ON, OSS, REPLAY, SPARSE, STAGES, SUMS, SWITCH, TP, TURNS, V3, V4, V41, Case, _case

# The flags or the model's configuration show these features, so the servers are refused before they build anything.
EARLY = [
    _case(features.STAGES.name, LLAMA, STAGES),
    _case(features.HOSTS.name, LLAMA, f"{TP} --nnodes 2 --dist-init-addr 127.0.0.1:1"),
    _case(features.DEVICES.name, LLAMA, "--disaggregation-ib-device mlx5_0"),
    _case(features.COPIES.name, GLM, f"{CP} interleave"),
    _case(features.TURNS.name, V3, both=f"{TURNS} --page-size 64"),
    _case(features.LATENTS.name, V3),
    _case(features.QUANTIZED.name, LLAMA, FP8),
    _case(features.WINDOWS.name, OSS),
    _case(features.STATE.name, "Qwen3.5"),
    _case(features.INDEXERS.name, GLM),
    _case(features.COMPRESSED.name, V4),
    _case(features.REPLAY.name, V41, REPLAY),
    _case(features.DRAFTS.name, LLAMA, EAGLE3),
    _case(features.RINGS.name, LLAMA, HEADS, variables=(ON, {})),
    _case(features.HISPARSE.name, LLAMA, "", SPARSE),
    _case(features.ROLES.name, LLAMA, SWITCH),
    _case(features.ADAPTERS.name, LLAMA, "--enable-lora --max-lora-rank 8 --lora-target-modules all"),
    _case(features.CHECKSUMS.name, LLAMA, both=SUMS),
    _case(features.TRUST.name, LLAMA, variables=({trust.NAME: "1"},) * 2),
]
# Only the pools show this one.
LATE = [_case(features.WHOLE_PAGES.name, "MiniMax-M3", both="--page-size 128")]


def outcome(case: Case, sockets: Sequence[str]) -> Exception | None:
    """Moves a deployment's requests. Returns why it cannot."""
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as undo:
        try:
            assert run(case, Path(folder), sockets, undo), f"{case.recipe.id}: no byte was compared"
        except (RefusedError, UnsupportedError) as error:
            return error
    return None


def refusals(lost: Sequence[str], sockets: Sequence[str]) -> str:
    assert {case.recipe.id for case in (*EARLY, *LATE)} == set(lost), f"want a server for each of {lost}"
    errors = [
        (case.recipe.id, kind, outcome(case, sockets)) for some, kind in ((EARLY, RefusedError), (LATE, UnsupportedError)) for case in some
    ]
    wrong = [
        f"{name}: {error!r}" for name, kind, error in errors if type(error) is not kind or f"cannot serve {name} with" not in str(error)
    ]
    assert not wrong, "these servers were not refused with their feature's name, or too late:\n" + "\n".join(wrong)
    return f"each of {len(errors)} features refuses the server that uses it"


def without_falcon(sockets: Sequence[str]) -> str:
    assert list(features.verdict().missing) == [features.MAMBA_2], features.verdict().missing
    for case in (_case("another family", "Qwen3.5", TP), _case("equal TP", "Nemotron", both=TP)):
        assert (error := outcome(case, sockets)) is None, f"{case.recipe.id}: {error}"
    error = outcome(_case("unlike TP", "Nemotron", TP), sockets)
    assert "tensor-parallel size 2" in str(error), error
    return "without a field of Falcon-H1, Qwen3.5 moves as before, and Mamba 2 with equal TP"


if __name__ == "__main__":
    print(refusals(sys.argv[1:], prepare()) if sys.argv[1:] else without_falcon(prepare()))
