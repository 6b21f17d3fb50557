"""Tests that a draft's positions follow prefill's shift of M-RoPE on each rank of decode. It needs the simulated GPU. No model runs."""

from __future__ import annotations

import contextlib
import tempfile
from pathlib import Path

import torch
from sglang.srt.model_executor.forward_batch_info import compute_spec_mrope_positions

from kvferry.sglang import features

from .recipes import __main__ as recipes
from .recipes import cases

LENGTH = 400
# The shifts at prefill and at decode, and the one that decode must use. None: no media. All requests use the same rows.
SHIFTS = (-70, -5, -70), (None, -5, -5), (0, -5, 0), (-70, None, 0)


def main() -> None:
    sockets, case = recipes.prepare(), cases._case("shifts", cases.GLM, cases.STAGES, cases.TP, both=cases.MTP)
    inputs, drafted = features.verdict().load("MultimodalInputs"), torch.arange(LENGTH, LENGTH + 4)
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as undo:
        prefill, decode = recipes.start(case, Path(folder), sockets, undo)
        for room, (at_prefill, at_decode, want) in enumerate(SHIFTS, 1):
            for rank in *prefill, *decode:
                rank.begin(room, LENGTH, seed=room)
                own = at_prefill if rank.role == "prefill" else at_decode
                if own is not None:
                    rank.request.multimodal_inputs = inputs(mm_items=[], mrope_position_delta=torch.tensor([[own]]))
            recipes.move(prefill, decode, LENGTH, prefix=0)
            for rank in decode:
                got = compute_spec_mrope_positions(drafted, [rank.request.multimodal_inputs], 1, "cpu") - drafted
                assert got.unique().tolist() == [want], f"with {at_prefill} and {at_decode}: got {got}, want {want}"
    print(f"a draft's positions are right on {len(decode)} ranks, after {len(prefill)} stages")


if __name__ == "__main__":
    main()
