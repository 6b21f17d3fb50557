"""Which SGLang servers state the scales of their cache, and which of those agree."""

from types import SimpleNamespace

import numpy
import pytest

from kvferry.sglang import features
from kvferry.sglang.cache import scales

# The scales of keys and values in two layers.
A, B, ONES, UNSET = [(0.1, 0.2), (0.3, 0.4)], [(0.5, 0.5)] * 2, [(1.0, 1.0)] * 2, [(None, None)] * 2


class Attention(SimpleNamespace):
    pass


class Group(list):
    """Gathers from ranks that call one after the other, so only the last gets the whole result."""

    def all_gather_object(self, own):
        self.append(own)
        return self


@pytest.fixture(autouse=True)
def _sglang(monkeypatch):
    monkeypatch.delenv("KVFERRY_WEIGHTS", raising=False)
    verdict = SimpleNamespace(require=lambda *_: None, has=bool, load={"RadixAttention": Attention}.get)
    monkeypatch.setattr(features, "verdict", lambda: verdict)


def stated(*ranks, stages=((0, 1),), file="scales.json", dtype="uint8", method=None):
    """Returns the facts of a server whose TP ranks have loaded these scales."""
    tp_groups = [Group() for _ in stages]
    for own in ranks:
        pp_group = Group()
        for layers, tp_group in zip(stages, tp_groups, strict=True):
            modules = [object(), *(Attention(layer_id=at, k_scale=own[at][0], v_scale=own[at][1], quant_method=method) for at in layers)]
            runner = SimpleNamespace(kv_cache_dtype=numpy.dtype(dtype), model=SimpleNamespace(modules=modules.copy))
            parallel = SimpleNamespace(pp_group=pp_group, attn_tp_group=tp_group)
            facts = scales.facts(SimpleNamespace(quantization_param_path=file), runner, parallel)
    return facts


def test_servers_that_need_no_fact_state_none():
    assert not stated(A, file=None, method="fp8")
    assert not stated(A, dtype="float16")
    assert not stated(UNSET, UNSET)
    assert not stated(ONES)


def test_a_checkpoints_scales_count_if_the_weights_are_declared(monkeypatch):
    monkeypatch.setenv("KVFERRY_WEIGHTS", "ours")
    assert stated(A, file=None, method="fp8") == stated(A) != stated(B, file=None, method="fp8")
    assert not stated(ONES, file=None, method="fp8")


def test_a_file_of_ones_differs_from_the_checkpoint_that_it_overrides():
    assert stated(ONES, method="fp8") != stated(A, file=None, method="fp8")


def test_equal_scales_agree_however_they_are_held():
    assert stated(A) == stated(A, A, A) == stated(A, A, stages=((0,), (1,))) == stated(numpy.float32(A))
    assert stated(A, B) == stated(A, A, B, B)


def test_any_unlike_key_value_layer_or_head_differs():
    servers = [[A], [UNSET], [A[::-1]], [[A[0], (0.9, 0.4)]], [[A[0], (0.3, 0.9)]], [A, B], [B, A], [A, UNSET], [UNSET, A], [A, A, A, B]]
    assert len({stated(*ranks).get(scales.FACT) for ranks in servers}) == len(servers)


@pytest.mark.parametrize(
    ("dtype", "layers", "want"),
    [("uint8", A, (True, True)), ("uint8", UNSET, (True, False)), ("uint8", [], (False, False)), ("float16", A, (False, False))],
)
def test_only_a_quantized_cache_with_attention_shows_whether_it_has_scales(dtype, layers, want):
    modules = [object(), *(Attention(layer_id=0, k_scale=key, v_scale=value) for key, value in layers)]
    runner = SimpleNamespace(kv_cache_dtype=numpy.dtype(dtype), model=SimpleNamespace(modules=modules.copy))
    assert (scales.are_visible(runner), scales.are_in_use(runner)) == want
