"""Deployments for the caches and the refusals that no public one has."""

from __future__ import annotations

from .case import B200, FP8, TEXT, case, draft

INT8 = "--kv-cache-dtype int8_per_token_head"
NVFP4 = "--kv-cache-dtype nvfp4"
DCP = "-tp 4 -dcp 4"
SUMS = '--kv-transfer-config {"kv_connector":"NixlConnector","kv_role":"kv_both","enable_kv_checksum":true}'
EXPERTS = "--enable-return-routed-experts"
PRUNING = "--video-pruning-rate"
PRUNED = f"{TEXT} {PRUNING} 0.5"

LLAMA, QWEN, V3, GLM = "Llama-3.1-70B", "Qwen3.5-122B-A10B", "DeepSeek-R1", "GLM-5.2"
VL2, VL3 = "Qwen2.5-VL", "Qwen3-VL"
CASES = (
    case("fp8-across-cards", LLAMA, f"{FP8} -tp 2 --block-size 64", f"{FP8} -tp 4 --block-size 16", ("h100", "b200")),
    case("fp8-e5m2", LLAMA, "--kv-cache-dtype fp8_e5m2 -tp 2", "--kv-cache-dtype fp8_e5m2"),
    case("scales-in-rows", LLAMA, f"{INT8} -tp 2", f"{INT8} -tp 4"),
    case("nvfp4", LLAMA, "--kv-cache-dtype nvfp4 -tp 2", "--kv-cache-dtype nvfp4 -tp 2", B200),
    case("turboquant", LLAMA, "--kv-cache-dtype turboquant_k8v4 -tp 2", "--kv-cache-dtype turboquant_k8v4"),
    case("state-with-draft", QWEN, draft("mtp", 1), draft("mtp", 3)),
    case("state-with-ngram-at-decode", QWEN, "", draft("ngram", 3)),
    case("state-with-stages", QWEN, "-pp 2", ""),
    case("state-alone", "Mamba-Codestral-7B", "", ""),
    case("windows-with-stages", "Gemma-4-31B", "-pp 3", "-pp 2"),
    case("unlike-blocks", "Gemma-4-31B", "-tp 2", "-tp 8"),
    case("unlike-blocks-in-one-group", "Gemma-4-31B", "--disable-hybrid-kv-cache-manager", "--disable-hybrid-kv-cache-manager -tp 2"),
    case("chunks", "Llama-4-Maverick-17B-128E", "-tp 2", "--block-size 32"),
    case("dcp-of-latents", V3, "-tp 2", DCP),
    case("dcp-on-both-sides", V3, "-tp 2 -dcp 2 --cp-kv-cache-interleave-size 16", DCP),
    case("dcp-of-heads", "Qwen3-235B-A22B", "-tp 2", "-tp 8 -dcp 2"),
    case("dcp-with-state", QWEN, "-tp 4", "-tp 4 -dcp 2"),
    case("dcp-with-indexer", GLM, FP8, f"{FP8} {DCP} --cp-kv-cache-interleave-size 64", B200),
    case("indexer-with-unlike-backends", GLM, "--kv-cache-dtype bfloat16 -tp 4", "--kv-cache-dtype bfloat16", B200),
    case("indexer-with-a-default", GLM, "", "--kv-cache-dtype bfloat16", B200, "dtype of latent differs"),
    case("ring-with-ngram-at-decode", "Qwen4", "", draft("ngram", 3), refused="layout of"),
    case("dcp-of-compressed", "DeepSeek-V4-Pro", f"{FP8} -tp 2 -dcp 2", FP8, refused="--decode-context-parallel-size"),
    case("dcp-of-packed", "Qwen3-235B-A22B", f"{NVFP4} -tp 8 -dcp 2", f"{NVFP4} -tp 4", B200, "--decode-context-parallel-size"),
    case("indexer-with-stages", GLM, f"{FP8} -pp 2", f"{FP8} -tp 2"),
    case("ring-of-keys", "Qwen4", "", ""),
    case("replayed-windows", "DeepSeek-V4.1", f"{FP8} --language-model-only", f"{FP8} --language-model-only -tp 2", B200),
    case("amd-fp8", LLAMA, f"{FP8} -tp 2", FP8, ("mi300x", "mi300x")),
    case("amd-indexer", GLM, FP8, FP8, ("mi300x", "mi300x")),
    case("unlike-fp8", LLAMA, FP8, FP8, ("mi300x", "mi355x"), "fnuz"),
    case("fp8-on-one-side", LLAMA, FP8, "", refused="dtype of k differs"),
    case("unlike-formats", LLAMA, INT8, "--kv-cache-dtype fp8_per_token_head", refused="layout of"),
    case("nvfp4-with-unlike-tp", LLAMA, "--kv-cache-dtype nvfp4 -tp 2", "--kv-cache-dtype nvfp4", B200, "layout of"),
    case("opaque-with-unlike-blocks", LLAMA, f"{INT8} --block-size 32", INT8, refused="layout of"),
    case("indexer-across-cards", GLM, FP8, FP8, ("h100", "b200"), "layout of"),
    case("draft-on-one-side", V3, "", draft("mtp", 1), refused="draft model of --speculative-config"),
    case("windows-with-unlike-blocks", "gpt-oss-120b", "--block-size 32", "--block-size 64", refused="block_size"),
    case("windows-with-a-default", "gpt-oss-120b", "--block-size 16", "", refused="block_size"),
    case("indexer-by-tokens", GLM, FP8, f"{FP8} {DCP}", B200, "--decode-context-parallel-size"),
    case("checksums-at-prefill", LLAMA, SUMS, "", refused="enable_kv_checksum"),
    case("checksums-with-state-and-ngram", QWEN, SUMS, f"{SUMS} {draft('ngram', 3)}", refused="enable_kv_checksum"),
    case("prefill-context", V3, "-pcp 2", ""),
    case("pruning", VL2, PRUNED, PRUNED, refused=PRUNING),
    case("pruning-at-prefill", VL2, PRUNED, TEXT),
)  # fmt: skip

V41, NEMOTRON = f"{FP8} --language-model-only", "Nemotron-3-Super-120B-A12B"
NO_REPLAY = f"{V41} --no-swa-bounded-replay"
# For the vLLM that Dynamo pins: see dynamo.py.
OF_DYNAMO = (
    case("state-with-draft", QWEN, draft("mtp", 1), draft("mtp", 3)),
    case("state-without-prefix-cache", QWEN, "--no-enable-prefix-caching", "--no-enable-prefix-caching"),
    case("state-with-latents", "Kimi-Linear-48B-A3B", "-tp 2", "-tp 2"),
    case("state-of-mamba", NEMOTRON, "-tp 2", "-tp 2"),
    case("state-in-all-blocks", NEMOTRON, "", "--mamba-cache-mode all", refused="--mamba-cache-mode"),
    case("state-that-falls-back", QWEN, "", "--mamba-cache-mode all"),
    case("mixed-precision", "gpt-oss-120b", *[f"{FP8} --kv-cache-dtype-skip-layers sliding_window"] * 2),
    case("ring-of-keys", "Qwen4", "", ""),
    case("ring-as-a-window", "GLM-5.3-Flash", "", "", B200),
    case("replayed-windows", "DeepSeek-V4.1", V41, V41, B200, "--no-swa-bounded-replay"),
    case("windows-without-replay", "DeepSeek-V4.1", f"{NO_REPLAY} -tp 2", f"{NO_REPLAY} -tp 2", B200),
    case("ring-with-unlike-tp", "DeepSeek-V4.1", NO_REPLAY, f"{NO_REPLAY} -tp 2", B200, "layout of"),
    case("windows-with-a-default", "gpt-oss-120b", "--block-size 16", ""),
    case("routed-experts", "Qwen3-235B-A22B", "", EXPERTS, refused=EXPERTS),
    case("pruning", VL3, PRUNED, PRUNED, refused=PRUNING),
)
