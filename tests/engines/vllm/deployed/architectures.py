"""The models that vLLM's recipes disaggregate, and cases for those whose architecture no other case has."""

from __future__ import annotations

from .case import AS_NIXL, B200, BY_CHANNEL, FP8, GB300, TEXT, case, draft
from .cases import PRUNED, VL3
from .presets import AITER, K31, MI355X

# By the key of a test model in models.py, the recipes whose architecture it has. scripts/vllm-recipes.py lists all others.
RECIPES = {
    "deepseek|kimi-k2": "DeepSeek-R1 DeepSeek-V3 DeepSeek-V3.1 Kimi-K2-Instruct Kimi-K2-Thinking Kimi-K2.5 Kimi-K2.6 Kimi-K2.7-Code",
    r"deepseek-v3\.2": "DeepSeek-V3.2",
    "deepseek-v4": "DeepSeek-V4-Flash DeepSeek-V4-Pro",
    r"deepseek-v4\.1": "DeepSeek-V4.1-Flash",
    "glm-4": "GLM-4.5 GLM-4.6 GLM-4.7",
    "glm-5": "GLM-5 GLM-5.1 GLM-5.2 GLM-5.3 Macaron-V1-Coding-Venti",
    r"glm-5\.3-flash": "GLM-5.3-Flash",
    "inkling": "Inkling Inkling-Small",
    "kimi-k3": "Kimi-K3",
    r"kimi-k3\.1": "Kimi-K3.1-Pro",
    "mimo": "MiMo-V2-Flash MiMo-V2.5 MiMo-V2.5-Pro MiMo-V2.6-Flash-RL MiMo-V2.6-Pro-RL",
    "minimax-m2": "MiniMax-M2 MiniMax-M2.1 MiniMax-M2.5 MiniMax-M2.7",
    "minimax-m3": "MiniMax-M3",
    r"minimax-m3\.1": "MiniMax-M3.1-Flash",
    "mistral-large-4": "Mistral-Large-4-1T-A52B",
    "mistral-small-4": "Mistral-Large-3-675B-Instruct-2512 Mistral-Small-4-119B-2603",
    "muse-spark": "Muse-Spark-Open-816B-A42B",
    "qwen3-235": "Qwen3-235B-A22B-Instruct-2507 Qwen3-Coder-480B-A35B-Instruct Qwen3-VL-235B-A22B-Instruct",
    r"qwen3\.5": "Qwen3.5-122B-A10B Qwen3.5-397B-A17B Qwen3.8-2.4T-A95B Intern-S2-397B",
    "ring-1t": "Ring-1T-FP8",
    r"ring-2\.6": "Ring-2.6-1T",
    "step-3": "Step-3.5-Flash Step-3.7-Flash",
    "step-5": "Step-5-Preview",
}

H200 = ("h200", "h200")
FLASH = "GLM-5.3-Flash"
_SHUFFLED = f"{AITER} VLLM_ROCM_SHUFFLE_KV_CACHE_LAYOUT=1 --attention-backend ROCM_AITER_FA"
_K31 = f"{BY_CHANNEL} {TEXT}"

CASES = (
    case("deepseek-v3.2", "DeepSeek-V3.2", "-tp 2", "", H200, both=draft("mtp", 3)),
    case("glm-5.3-flash", FLASH, "", "", B200, both=f"{BY_CHANNEL} {FP8} -tp 2 {draft('mtp', 5)}"),
    case("inkling", "Inkling", "", "", B200, both=f"{FP8} -tp 2 {draft('mtp', 3)}"),
    case("inkling-with-unlike-tp", "Inkling", "-tp 2", "", B200, "layout of"),
    case("kimi-k2-with-its-draft", "Kimi-K2.5", "", "", B200, both=f"--block-size 64 {draft('eagle3', 3, model='eagle3-latents')}"),
    case("kimi-k3.1-by-default", K31, "-tp 8", "", GB300, "--block-size 9216", both=_K31),
    case("kimi-k3.1-as-advised", K31, "-tp 8", "", GB300, both=f"{_K31} --block-size 9216", lengths=(3003, 10001)),
    case("kimi-k3.1-with-equal-tp", K31, "", "", GB300, both=f"{_K31} -tp 8", lengths=(1301, 3003)),
    case("mimo-v2", "MiMo-V2-Flash", "-tp 4", "-tp 8", H200, both=draft("mtp", 1)),
    case("minimax-m2", "MiniMax-M2.5", "-tp 2", "-tp 4", H200, both=f"{FP8} --attention-backend FLASHINFER"),
    case("minimax-m2-shuffled", "MiniMax-M2.5", "", "", MI355X, both=f"{_SHUFFLED} -tp 2"),
    case("mistral-small-4", "Mistral-Small-4", "-tp 2", "", H200),
    case("muse-spark", "Muse-Spark", "-tp 2", "-tp 4", B200),
    case("nemotron-4", "Nemotron-4", "", "", B200),
    case("nemotron-4-fp8", "Nemotron-4", FP8, FP8, GB300),
    case("qwen3.5-by-channel", "Qwen3.5-122B-A10B", "", "", B200, both=f"{BY_CHANNEL} {FP8} -tp 2 {draft('mtp', 3)}"),
    case("ring-1t", "Ring-1T", "-tp 2", "-tp 4", H200, both=FP8),
    case("ring-2.6", "Ring-2.6", "-tp 2", "-tp 4", B200),
    case("step-3.5", "Step-3.7-Flash", "-tp 2", "-tp 4", H200),
    case("step-5-as-nixl", "Step-5-Preview", AS_NIXL, AS_NIXL, GB300),
    case("pruning-of-qwen3-vl", VL3, PRUNED, PRUNED),
)
