"""What the connector makes of vLLM's flags for context parallelism, and of other connectors' keys. Needs no vLLM."""

from types import SimpleNamespace

import pytest

from kvferry.plugin.unsupported import UnsupportedError
from kvferry.vllm import setup, turns


def config(*, tp=1, pcp=1, dcp=1, turn=1, role="kv_producer", name="KVFerryConnector", mla=True, dtype="auto", automatic=True, **text):
    parallel = SimpleNamespace(
        tensor_parallel_size=tp,
        prefill_context_parallel_size=pcp,
        decode_context_parallel_size=dcp,
        cp_kv_cache_interleave_size=turn,
        dcp_kv_cache_interleave_size=1,
        _allow_auto_resolve_cp_interleave_size=automatic,
    )
    return SimpleNamespace(
        parallel_config=parallel,
        model_config=SimpleNamespace(use_mla=mla, hf_text_config=SimpleNamespace(**text)),
        cache_config=SimpleNamespace(cache_dtype=dtype),
        kv_transfer_config=SimpleNamespace(kv_connector=name, kv_role=role),
    )


@pytest.mark.parametrize(
    ("flags", "want"),
    [
        ({"pcp": 2, "tp": 4}, ""),
        ({"pcp": 4, "dcp": 4}, ""),
        ({"pcp": 2, "role": "kv_both", "name": "MultiConnector"}, ""),
        ({"pcp": 2, "role": "kv_both"}, "--prefill-context-parallel-size: got 2 with the kv_role kv_both"),
        ({"pcp": 2, "role": "kv_consumer"}, "--prefill-context-parallel-size: got 2 with the kv_role kv_consumer"),
        ({"pcp": 2, "mla": False}, "--prefill-context-parallel-size: got 2, want 1"),
        ({"pcp": 2, "dcp": 2, "tp": 2}, "--prefill-context-parallel-size: got 2 with --decode-context-parallel-size 2"),
        ({"pcp": 2, "dcp": 4, "tp": 2}, "--prefill-context-parallel-size: got 2 with --decode-context-parallel-size 4"),
        ({"dcp": 2, "index_topk": 2048}, ""),
        ({"dcp": 2, "dtype": "nvfp4"}, ""),
        ({"dcp": 2, "turn": 1536, "index_topk": 2048}, ""),
        ({"dcp": 2, "turn": 1536}, "--cp-kv-cache-interleave-size: got 1536"),
        ({"dcp": 2, "compress_ratios": [4]}, "--decode-context-parallel-size: got 2"),
    ],
)
def test_context_parallelism_is_refused_only_where_it_cannot_work(flags, want):
    try:
        turns.check(config(**flags))
    except UnsupportedError as error:
        assert want and str(error).startswith(want)
    else:
        assert not want


@pytest.mark.parametrize(
    ("flags", "want"),
    [
        ({"turn": 1536}, 1),
        ({"turn": 1536, "dtype": "fp8"}, 1),
        ({"turn": 2048}, 2048),
        ({"turn": 1536, "automatic": False}, 1536),
        ({"turn": 1536, "index_topk": 2048}, 1536),
        ({"turn": 1536, "dtype": "nvfp4"}, 1536),
        ({"turn": 1536, "dcp": 1}, 1536),
    ],
)
def test_only_an_automatic_interleave_that_would_be_refused_is_corrected(flags, want):
    given = config(**{"dcp": 8} | flags)
    turns.correct(given)
    assert given.parallel_config.cp_kv_cache_interleave_size == want


@pytest.mark.parametrize(
    ("extra", "want"),
    [
        ({"bidirectional_kv_xfer": True, "kv_recompute_threshold": 64}, ["bidirectional_kv_xfer"]),
        ({"mamba_checkpoint_backoff": True, "transfer_mode": "layerwise"}, ["mamba_checkpoint_backoff", "transfer_mode"]),
        ({"bidirectional_kv_xfer": False, "mamba_checkpoint_backoff": False, "transfer_mode": "request"}, []),
        ({"transfer_mode": "push", "num_threads": 8, "canonical_kv": True}, []),
    ],
)
def test_each_key_that_asks_for_what_kvferry_does_not_do_gets_one_warning(extra, want):
    assert [line.split()[0] for line in setup.warnings(SimpleNamespace(get_from_extra_config=extra.get))] == want
