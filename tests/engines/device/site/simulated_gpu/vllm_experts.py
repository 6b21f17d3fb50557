"""Stands in for the compiled kernels of vLLM's unquantized experts. vLLM's own code still records the routes."""

from __future__ import annotations

from types import ModuleType
from typing import Any

import torch
from torch import Tensor


def _route(router: Any, hidden_states: Tensor, router_logits: Tensor, indices_type: Any, **_: Any) -> tuple[Tensor, Tensor]:
    weights, chosen = router_logits.float().softmax(-1).topk(router.top_k)
    return weights / weights.sum(-1, keepdim=True), chosen.to(indices_type or torch.int32)


def _apply(method: Any, layer: Any, x: Tensor, topk_weights: Tensor, topk_ids: Tensor, **_: Any) -> Tensor:
    gate, up = torch.einsum("th,eih->tei", x, layer.w13_weight).chunk(2, -1)
    each = torch.einsum("tei,ehi->teh", torch.nn.functional.silu(gate) * up, layer.w2_weight)
    chosen = topk_ids.long().clamp(min=0)[..., None].expand(-1, -1, x.shape[1])
    return (each.gather(1, chosen) * topk_weights[..., None]).sum(1)


def routing(routers: ModuleType) -> None:
    """Installs the stand-in that chooses experts."""
    routers.FusedTopKRouter._compute_routing = _route


def computing(methods: ModuleType) -> None:
    """Installs the stand-in that runs them."""
    methods.UnquantizedFusedMoEMethod.apply = _apply
