"""Lets the newest vLLM, which has no CPU build, serve with the compiled kernels of the lock file's. forks.py imports this module.

Python takes the place of the kernels that those lack. They only keep the model runner's books, and the best token is always sampled.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any
from unittest import mock

import torch
from vllm import _cpu_ops as ops
from vllm.platforms import CpuArchEnum
from vllm.platforms.cpu import CpuPlatform

_check_config = CpuPlatform.check_and_update_config


def _requests(index: Any, starts: Any) -> Iterator[tuple[int, int, int, int]]:
    """Yields each request's place in the batch, its place in the runner's state, and the range of its tokens in the batch."""
    return ((at, state, int(starts[at]), int(starts[at + 1])) for at, state in enumerate(index.tolist()) if state >= 0)


def _prompts(ids: Any, _: Any, index: Any, starts: Any, tokens: Any, lengths: Any, computed: Any) -> None:
    for _, state, first, end in _requests(index, starts):
        if (done := int(computed[state])) < lengths[state]:
            ids[first:end] = tokens[state, done : done + end - first]


def _positions(index: Any, starts: Any, computed: Any, positions: Any, lengths: Any) -> None:
    lengths.zero_()
    for at, state, first, end in _requests(index, starts):
        lengths[at], positions[first:end] = computed[state] + end - first, computed[state] + torch.arange(end - first)


def _last_tokens(ids: Any, index: Any, last: Any, starts: Any, lengths: Any, prompt_lengths: Any, *_: Any) -> Any:
    for at, state, _first, end in _requests(index, starts):
        if lengths[at] > prompt_lengths[state]:
            ids[end - 1] = last[state].flatten()[0]
    return starts[1 : len(index) + 1].long() - 1


def _update(index: Any, computed: Any, last: Any, *more: Any) -> None:
    _, sampled, taken, _, starts, tokens, totals = more
    for at, state, first, end in _requests(index, starts):
        if taken[at]:
            last[state] = tokens[state, totals[state]] = sampled[at, 0]
            totals[state] += 1
        computed[state] += end - first


def _gather(table: Any, out: Any, index: Any, *_: Any) -> None:
    out[: len(index)] = table[index.long()]


def _slots(table: Any, out: Any, index: Any, starts: Any, positions: Any, size: int, _: Any, pad: int) -> None:
    out.fill_(pad)
    for _, state, first, end in _requests(index, starts):
        out[first:end] = table[state, positions[first:end] // size].long() * size + positions[first:end] % size


def _check_without_triton(config: Any) -> None:
    with mock.patch.object(CpuPlatform, "get_cpu_architecture", return_value=CpuArchEnum.OTHER):
        _check_config(config)


ops.prepare_prefill_inputs_cpu = _prompts
ops.prepare_pos_seq_lens_cpu = _positions
ops.combine_sampled_and_draft_tokens_cpu = _last_tokens
ops.post_update_cpu = _update
ops.gather_block_table_cpu = _gather
ops.compute_slot_mapping_cpu = _slots
ops.gumbel_sample_cpu = lambda logits, *_: logits.argmax(-1)
ops.apply_logit_bias_cpu = lambda *_: None
CpuPlatform.uses_standalone_cpu_model_runner = classmethod(lambda _: True)
CpuPlatform.check_and_update_config = staticmethod(_check_without_triton)
