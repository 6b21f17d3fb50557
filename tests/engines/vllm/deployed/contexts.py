"""Deployments with context parallelism at prefill, and with decode context parallelism whose turns vLLM or the cache's pages decide."""

from __future__ import annotations

from .case import AS_NIXL, B200, FP8, GB300, LONG, case, draft
from .cases import GLM, LLAMA, NVFP4, V3
from .presets import BY_PAGES, BY_TOKENS, K3, KIMI

_PREFILL, _DECODE = "--prefill-context-parallel-size", "--decode-context-parallel-size"
_BOTH_ROLES = '--kv-transfer-config {"kv_connector":"KVFerryConnector","kv_connector_module_path":"kvferry.vllm","kv_role":"kv_both"}'
# vLLM allows GLM-5 both kinds of context parallelism together only with these.
TOGETHER = "--kv-cache-dtype fp8_ds_mla --dcp-comm-backend ag_rs"
_K3 = f"{KIMI} {AS_NIXL} -tp 8 -dcp 8"

CASES = (
    case("indexer-by-equal-turns", GLM, "-tp 2 -dcp 2", "-tp 4 -dcp 2", B200, both=FP8),
    case("indexer-by-unlike-turns", GLM, "-tp 4 -dcp 2", "-tp 4 -dcp 4", B200, _DECODE, both=FP8),
    case("indexer-by-tokens-and-by-pages", GLM, BY_TOKENS, BY_PAGES, B200, _DECODE, both=f"{FP8} -tp 2 -dcp 2"),
    case("indexer-by-tokens-with-draft", GLM, "", "", B200, both=f"{FP8} -tp 2 -dcp 2 {draft('mtp', 1)}"),
    case("indexer-as-nixl", GLM, "", "-tp 4 -dcp 4", B200, both=f"{FP8} {AS_NIXL}"),
    case("packed-by-equal-turns", "Qwen3-235B-A22B", "", "", B200, both=f"{NVFP4} -tp 8 -dcp 2"),
    case("kimi-k3-as-nixl", K3, "", "", GB300, both=_K3, lengths=LONG),
    case("kimi-k3-as-nixl-with-blocks", K3, "", "", GB300, both=f"{_K3} --block-size 2048", lengths=(3003, 17001)),
    case("prefill-context-copies", V3, "-tp 2 -pcp 2", "-tp 2 -dcp 2"),
    case("prefill-context-turns", GLM, "-pcp 4 -dcp 4", "-tp 2 -dcp 2", B200, both=f"{TOGETHER} {BY_PAGES}"),
    case("prefill-context-with-stages", V3, "-pcp 2 -pp 2", ""),
    case("prefill-context-with-mtp", V3, "-tp 2 -pcp 2", "", both=draft("mtp", 1)),
    case("prefill-context-with-heads-in-draft", V3, "-tp 2 -pcp 2", "-tp 4", B200, both=draft("dflash", 3, model="dflash")),
    case("prefill-context-by-tokens", GLM, "-pcp 2 -dcp 2", "-tp 2 -dcp 2", B200, both=TOGETHER),
    case("prefill-context-at-decode", V3, "", "-pcp 2", refused=_PREFILL),
    case("prefill-context-with-both-roles", V3, f"-pcp 2 {_BOTH_ROLES}", "", refused=_PREFILL),
    case("prefill-context-of-heads", LLAMA, "-pcp 2", "", refused=_PREFILL),
    case("prefill-context-turns-with-tp", V3, "-tp 2 -pcp 2 -dcp 2", "", refused=_PREFILL),
    case("prefill-context-turns-of-all", V3, "-tp 2 -pcp 2 -dcp 4", "", refused=_PREFILL),
)
