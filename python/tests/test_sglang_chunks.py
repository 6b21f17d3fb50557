"""The pages that SGLang 0.5 may hand over before a request's last chunk."""

from types import SimpleNamespace
from unittest import mock

import pytest

from kvferry.sglang import chunks


@pytest.mark.parametrize(
    ("shares", "last", "end", "want"),
    [(True, False, None, 48), (True, False, 64, 48), (True, False, 32, 32), (True, True, None, None), (False, False, 64, 64)],
)
def test_an_early_chunk_has_only_pages_that_the_prefix_cache_cannot_free(shares, last, end, want):
    scheduler, send = SimpleNamespace(tree_cache=SimpleNamespace(disable=not shares)), mock.Mock()
    request = SimpleNamespace(kv=SimpleNamespace(cache_protected_len=48))
    chunks.send_chunk(send, scheduler, request, last, end)
    send.assert_called_once_with(scheduler, request, last_chunk=last, end_idx=want)


@pytest.mark.parametrize("loads", [False, True])
def test_a_prefix_that_may_still_be_loading_is_not_sent_early(loads):
    send = mock.Mock()
    chunks.send_prefix(send, SimpleNamespace(enable_hierarchical_cache=loads), None)
    assert send.called != loads
