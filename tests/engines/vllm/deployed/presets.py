"""The layouts of the presets for prefill and decode in vLLM's recipes/. An ID has the model, the preset and, if they differ, its load.

A case keeps the flags that shape the cache. Data parallelism makes each rank a server of its own, so such a side has no flag for it.
Presets with the same layout share a case. The presets of ERNIE-5.5 have none, because vLLM lacks its class.

Some presets pin their own builds of vLLM. Their cases leave out what the release refuses with any connector:
a --prefix-match-unit below a draft's block, and on AMD Kimi-K3.1's --use-replayssm and its 4-bit indexer.
Without that indexer, its blocks have 1,152 tokens. The load c8 also lacks its specialized decode, which vLLM does not allow with KVFerry.
With a state in float32, the four layers of the test model give Kimi-K3.1 blocks of 1,536 tokens, where its 93 give 1,408.
"""

from __future__ import annotations

from .case import AS_NIXL, B200, BY_CHANNEL, FP8, GB300, LONG, TEXT, case, draft

GB200, MI355X = ("gb200", "gb200"), ("mi355x", "mi355x")
K3, K31, LARGE_4, M31, V41 = "Kimi-K3", "Kimi-K3.1-Pro", "Mistral-Large-4-1T-A52B", "MiniMax-M3.1-Flash", "DeepSeek-V4.1-Flash"
AITER = "VLLM_ROCM_USE_AITER=1"
BY_TOKENS, BY_PAGES = "--cp-kv-cache-interleave-size 1", "--cp-kv-cache-interleave-size 64"
_FP4_INDEXER = '--attention-config {"indexer_kv_dtype":"mxfp4"}'
_REPLAY = "--use-replayssm"

_M31 = '--block-size 128 --disable-hybrid-kv-cache-manager --kv-cache-dtype nvfp4 --attention-config {"indexer_kv_dtype":"nvfp4"}'
_INDEXER_TURNS = '--attention-config {"indexer_kv_dtype":"nvfp4","indexer_decode_cp":true}'
_V41 = f'{TEXT} {draft("dspark", 5)} --attention-config {{"indexer_kv_dtype":"mxfp4","indexer_sparse_logits":true}}'
_QUANTIZED = '{"quantization_config":{"quant_method":"fp8","activation_scheme":"dynamic","weight_block_size":[32,32],"scale_fmt":"ue8m0"}}'
_CANONICAL = (
    '--kv-transfer-config {"kv_connector":"KVFerryConnector","kv_connector_module_path":"kvferry.vllm","kv_role":"kv_both",'
    '"kv_connector_extra_config":{"canonical_kv":true}}'
)
KIMI = f"{BY_CHANNEL} {TEXT} {FP8}"
_K31 = f"{KIMI} --mamba-ssm-cache-dtype float32"
_K31_FP32 = f"{_K31} {AS_NIXL} --mamba-cache-dtype float32"
_SPECIALIZED = f'{_REPLAY} --additional-config {{"decode_backend":"latency_specialized"}}'
_EIGHT, _SIXTEEN = f"-tp 8 -dcp 8 {BY_TOKENS}", f"-tp 16 -dcp 16 {BY_TOKENS}"
_K3 = f"{KIMI} {AS_NIXL} --attention-backend TOKENSPEED_MLA --prefix-match-unit 128"
_HALF = "--mamba-ssm-cache-dtype bfloat16"
_BALANCED = "KIMI_K3_KV_BALANCED_MLA"
_K3_DRAFT = draft("dspark", 4, model="dspark-latents", attention_backend="TOKENSPEED_MLA")
_K3_BALANCED = f"{_REPLAY} --attention-backend {_BALANCED} {draft('dspark', 4, model='dspark-latents', attention_backend=_BALANCED)}"
_CONTEXT = f"-pcp 4 -dcp 4 {BY_PAGES} {TEXT}"
_UNLIKE_TURNS = "--decode-context-parallel-size"


def _m31_on_amd(layout: str, tokens: int) -> str:
    speculation = draft("dspark", tokens, model="dspark-m3", attention_backend="TRITON_ATTN", kv_cache_dtype="fp8")
    return f"{AITER} VLLM_KV_CACHE_LAYOUT={layout} {_M31} -tp 4 {speculation}"


def _k31_draft(tokens: int) -> str:
    return draft("dspark", tokens, model="dspark-small")


CASES = (
    case(
        "m3.1/gb300_agentx_pd+gb200_agentx_pd", M31, "", "", GB300,
        both=f"{_M31} {AS_NIXL} {draft('dspark', 7, model='dspark-m3', attention_backend='FLASHINFER_TS', kv_cache_dtype='fp8')}",
    ),
    case("m3.1/mi355x_agentx_pd", M31, _INDEXER_TURNS, _INDEXER_TURNS, MI355X, both=_m31_on_amd("LBHNC", 7)),
    case("m3.1/mi355x_pd_nvfp4_moe", M31, "", _INDEXER_TURNS, MI355X, both=_m31_on_amd("BLHNC", 3)),
    case(
        "v4.1/mi355x_agentx_pd", V41, "", "", MI355X,
        both=f"{AITER} VLLM_ROCM_USE_AITER_TRITON_SPARSE_MLA=1 {_V41} {_CANONICAL} --block-size 128 --kv-cache-dtype fp8_e4m3",
    ),
    case(
        "v4.1/gb300_agentx_pd", V41, "", "--no-enable-prefix-caching", GB300,
        both=f"{_V41} {AS_NIXL} {FP8} --attention-backend FLASHMLA_MEGA_ATTN_DSV41 --hf-overrides {_QUANTIZED}",
    ),
    case(
        "k3.1/mi355x_agentx_pd/c8", K31, "-dcp 8 --cp-kv-cache-interleave-size 1152", "", MI355X, lengths=LONG,
        both=f"{AITER} VLLM_KV_CACHE_LAYOUT=BLHNC {_K31} -tp 8 {_k31_draft(7)}",
    ),
    case(
        "k3.1/mi355x_agentx_pd/c48", K31, "", "", MI355X, lengths=LONG,
        both=f"{AITER} VLLM_KV_CACHE_LAYOUT=BLHNC {_K31} {_EIGHT} {_k31_draft(4)}",
    ),
    case(
        "k3.1/b300_agentx_pd+gb300_agentx_pd", K31, "", _SPECIALIZED, GB300, lengths=LONG,
        both=f"{_K31_FP32} {_FP4_INDEXER} {_EIGHT} --prefix-match-unit 1536 {_k31_draft(5)}",
    ),
    case(
        "k3.1/gb300_agentx_pd_hybrid", K31, "--block-size 12288", f"{_EIGHT} --prefix-match-unit 1536 {_SPECIALIZED}",
        GB300, _UNLIKE_TURNS, both=f"{_K31_FP32} {_FP4_INDEXER} {_k31_draft(5)}",
    ),
    case(
        "k3.1/gb300_agentx_pd_dep24", K31, "-tp 4", _SPECIALIZED, GB300, lengths=LONG,
        both=f"{_K31_FP32} --block-size 12288 {_k31_draft(5)}",
    ),
    case(
        "k3.1/gb200_agentx_pd_tp16", K31, "", _SPECIALIZED, GB200, lengths=LONG,
        both=f"{_K31} {_FP4_INDEXER} {_SIXTEEN} {_k31_draft(4)}",
    ),
    case("k3.1/gb200_agentx_pd_pp2", K31, "-pp 2", _SPECIALIZED, GB200, lengths=LONG, both=f"{_K31} {_EIGHT} {_k31_draft(4)}"),
    case("k3/gb200_agentx_pd", K3, "", "", GB200, lengths=LONG, both=f"{_K3} {_HALF} -tp 16 -dcp 16 {_K3_DRAFT}"),
    case(
        "k3/gb300_agentx_pd/1p3d_c16", K3, "", "", GB300, lengths=LONG, both=f"{_K3} --mamba-ssm-cache-dtype float32 {_EIGHT} {_K3_DRAFT}"
    ),
    case("k3/gb300_agentx_pd/2p4d_c112", K3, _K3_DRAFT, _K3_BALANCED, GB300, lengths=LONG, both=f"{_K3} {_HALF} -tp 8 -dcp 8"),
    case("k3/gb300_agentx_pd_dep16", K3, f"-tp 8 {_K3_DRAFT}", _K3_BALANCED, GB300, lengths=LONG, both=f"{_K3} {_HALF}"),
    case("large-4/gb300_pd_dep_tp", LARGE_4, "", "-tp 4", GB300, both=draft("dspark", 3)),
    case("large-4/b200_pd_dep_tp", LARGE_4, "", "-tp 8", B200, both=draft("dspark", 3)),
    case("large-4/gb300_pd_dep_dep", LARGE_4, "", "", GB300, both=draft("dspark", 3)),
    case("large-4/gb300_pd_pcp_tp", LARGE_4, _CONTEXT, "-tp 4", GB300, "try VLLM_KV_CACHE_LAYOUT=BLHNC", both=draft("dspark", 3)),
    case("large-4/gb300_pd_pcp_tp/without-draft", LARGE_4, _CONTEXT, "-tp 4", GB300),
    case(
        "large-4/gb300_pd_pcp_tp/with-one-layout", LARGE_4, _CONTEXT, "-tp 4", GB300, lengths=(1301, 3003),
        both=f"VLLM_KV_CACHE_LAYOUT=BLHNC {draft('dspark', 3)}",
    ),
    case("large-4/gb300_pd_agentic", LARGE_4, _CONTEXT, f"-tp 4 -dcp 4 {BY_PAGES}", GB300),
)  # fmt: skip
