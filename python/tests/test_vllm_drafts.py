"""The remedy for drafts that vLLM has grouped differently. The check `deployed` has the case with vLLM itself."""

from __future__ import annotations

import pytest

from kvferry.vllm import drafts


@pytest.mark.parametrize(
    ("components", "helps"),
    [
        ("draft.latent draft.swa.latent", True),
        ("draft.swa.k draft.swa.v draft.k", True),
        ("draft.swa.latent", False),
        ("draft.k draft.v", False),
        ("swa.k k", False),
    ],
)
def test_the_layout_is_suggested_only_if_each_side_has_the_draft_in_another_group(components, helps):
    text = "; ".join(f"prefill has component {name}, decode does not" for name in components.split())
    assert ("VLLM_KV_CACHE_LAYOUT=BLHNC" in drafts.with_remedy(text)) == helps
