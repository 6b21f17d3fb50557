"""Deployments for the caches and the refusals that no public one has."""

from __future__ import annotations

from ...recipes import Recipe

FP8 = "--kv-cache-dtype fp8"
INT8 = "--kv-cache-dtype int8_per_token_head"
DCP = "-tp 4 -dcp 4"
SUMS = '--kv-transfer-config {"kv_connector":"NixlConnector","kv_role":"kv_both","enable_kv_checksum":true}'
EXPERTS = "--enable-return-routed-experts"
B200 = ("b200", "b200")


def _draft(method: str, tokens: int) -> str:
    return f'--speculative-config {{"method":"{method}","num_speculative_tokens":{tokens}}}'


def _case(name: str, model: str, prefill: str, decode: str, gpus: tuple[str, str] = ("h100", "h100"), refused: str = "") -> Recipe:
    return Recipe(name, "vllm", model, prefill, decode, gpus, refused)


LLAMA, QWEN, V3, GLM = "Llama-3.1-70B", "Qwen3.5-122B-A10B", "DeepSeek-R1", "GLM-5.2"
CASES = (
    _case("fp8-across-cards", LLAMA, f"{FP8} -tp 2 --block-size 64", f"{FP8} -tp 4 --block-size 16", ("h100", "b200")),
    _case("fp8-e5m2", LLAMA, "--kv-cache-dtype fp8_e5m2 -tp 2", "--kv-cache-dtype fp8_e5m2"),
    _case("scales-in-rows", LLAMA, f"{INT8} -tp 2", f"{INT8} -tp 4"),
    _case("nvfp4", LLAMA, "--kv-cache-dtype nvfp4 -tp 2", "--kv-cache-dtype nvfp4 -tp 2", B200),
    _case("turboquant", LLAMA, "--kv-cache-dtype turboquant_k8v4 -tp 2", "--kv-cache-dtype turboquant_k8v4"),
    _case("state-with-draft", QWEN, _draft("mtp", 1), _draft("mtp", 3)),
    _case("state-with-ngram-at-decode", QWEN, "", _draft("ngram", 3)),
    _case("state-with-stages", QWEN, "-pp 2", ""),
    _case("state-alone", "Mamba-Codestral-7B", "", ""),
    _case("windows-with-stages", "Gemma-4-31B", "-pp 3", "-pp 2"),
    _case("unlike-blocks", "Gemma-4-31B", "-tp 2", "-tp 8"),
    _case("unlike-blocks-in-one-group", "Gemma-4-31B", "--disable-hybrid-kv-cache-manager", "--disable-hybrid-kv-cache-manager -tp 2"),
    _case("chunks", "Llama-4-Maverick-17B-128E", "-tp 2", "--block-size 32"),
    _case("dcp-of-latents", V3, "-tp 2", DCP),
    _case("dcp-on-both-sides", V3, "-tp 2 -dcp 2 --cp-kv-cache-interleave-size 16", DCP),
    _case("dcp-of-heads", "Qwen3-235B-A22B", "-tp 2", "-tp 8 -dcp 2"),
    _case("dcp-with-state", QWEN, "-tp 4", "-tp 4 -dcp 2"),
    _case("dcp-with-indexer", GLM, FP8, f"{FP8} {DCP} --cp-kv-cache-interleave-size 64", B200),
    _case("indexer-with-unlike-backends", GLM, "--kv-cache-dtype bfloat16 -tp 4", "--kv-cache-dtype bfloat16", B200),
    _case("indexer-with-a-default", GLM, "", "--kv-cache-dtype bfloat16", B200, "dtype of latent differs"),
    _case("ring-with-ngram-at-decode", "Qwen4", "", _draft("ngram", 3), refused="layout of"),
    _case("dcp-of-compressed", "DeepSeek-V4-Pro", f"{FP8} -tp 2 -dcp 2", FP8, refused="--decode-context-parallel-size"),
    _case("dcp-of-packed", LLAMA, f"{INT8} -tp 16 -dcp 2", INT8, refused="--cp-kv-cache-interleave-size"),
    _case("indexer-with-stages", GLM, f"{FP8} -pp 2", f"{FP8} -tp 2"),
    _case("ring-of-keys", "Qwen4", "", ""),
    _case("replayed-windows", "DeepSeek-V4.1", f"{FP8} --language-model-only", f"{FP8} --language-model-only -tp 2", B200),
    _case("amd-fp8", LLAMA, f"{FP8} -tp 2", FP8, ("mi300x", "mi300x")),
    _case("amd-indexer", GLM, FP8, FP8, ("mi300x", "mi300x")),
    _case("unlike-fp8", LLAMA, FP8, FP8, ("mi300x", "mi355x"), "fnuz"),
    _case("fp8-on-one-side", LLAMA, FP8, "", refused="dtype of k differs"),
    _case("unlike-formats", LLAMA, INT8, "--kv-cache-dtype fp8_per_token_head", refused="layout of"),
    _case("nvfp4-with-unlike-tp", LLAMA, "--kv-cache-dtype nvfp4 -tp 2", "--kv-cache-dtype nvfp4", B200, "layout of"),
    _case("opaque-with-unlike-blocks", LLAMA, f"{INT8} --block-size 32", INT8, refused="layout of"),
    _case("indexer-across-cards", GLM, FP8, FP8, ("h100", "b200"), "layout of"),
    _case("draft-on-one-side", V3, "", _draft("mtp", 1), refused="draft model of --speculative-config"),
    _case("windows-with-unlike-blocks", "gpt-oss-120b", "--block-size 32", "--block-size 64", refused="block_size"),
    _case("windows-with-a-default", "gpt-oss-120b", "--block-size 16", "", refused="block_size"),
    _case("indexer-by-tokens", GLM, FP8, f"{FP8} {DCP}", B200, "--cp-kv-cache-interleave-size"),
    _case("checksums-at-prefill", LLAMA, SUMS, "", refused="enable_kv_checksum"),
    _case("checksums-with-state-and-ngram", QWEN, SUMS, f"{SUMS} {_draft('ngram', 3)}", refused="enable_kv_checksum"),
    _case("prefill-context", V3, "-pcp 2", "", refused="--prefill-context-parallel-size"),
)  # fmt: skip

V41, NEMOTRON = f"{FP8} --language-model-only", "Nemotron-3-Super-120B-A12B"
NO_REPLAY = f"{V41} --no-swa-bounded-replay"
# For the vLLM that Dynamo pins: see dynamo.py.
OF_DYNAMO = (
    _case("state-with-draft", QWEN, _draft("mtp", 1), _draft("mtp", 3)),
    _case("state-without-prefix-cache", QWEN, "--no-enable-prefix-caching", "--no-enable-prefix-caching"),
    _case("state-with-latents", "Kimi-Linear-48B-A3B", "-tp 2", "-tp 2"),
    _case("state-of-mamba", NEMOTRON, "-tp 2", "-tp 2"),
    _case("state-in-all-blocks", NEMOTRON, "", "--mamba-cache-mode all", refused="--mamba-cache-mode"),
    _case("state-that-falls-back", QWEN, "", "--mamba-cache-mode all"),
    _case("mixed-precision", "gpt-oss-120b", *[f"{FP8} --kv-cache-dtype-skip-layers sliding_window"] * 2),
    _case("ring-of-keys", "Qwen4", "", ""),
    _case("ring-as-a-window", "GLM-5.3-Flash", "", "", B200),
    _case("replayed-windows", "DeepSeek-V4.1", V41, V41, B200, "--no-swa-bounded-replay"),
    _case("windows-without-replay", "DeepSeek-V4.1", f"{NO_REPLAY} -tp 2", f"{NO_REPLAY} -tp 2", B200),
    _case("ring-with-unlike-tp", "DeepSeek-V4.1", NO_REPLAY, f"{NO_REPLAY} -tp 2", B200, "layout of"),
    _case("windows-with-a-default", "gpt-oss-120b", "--block-size 16", ""),
    _case("routed-experts", "Qwen3-235B-A22B", "", EXPERTS, refused=EXPERTS),
)
