"""What SGLang needs on a CPU.

scripts/serve links to this file, so it may import only the standard library.
"""

from pathlib import Path

# PyPI has SGLang's kernels only for GPUs. With this folder on the import path and these settings, torch computes everything.
STAND_IN = Path(__file__).resolve().with_name("standin")
CPU_FLAGS = "--device cpu --dtype float32 --attention-backend torch_native"
CPU_DECODE_FLAGS = "--disaggregation-decode-retraction-backup cpu_tensor"
CPU_VARIABLES = {
    "SGLANG_USE_CPU_ENGINE": "1",
    # Otherwise the first cached prefix creates a CUDA event, which crashes the server.
    "SGLANG_DISAGG_PREFILL_EARLY_SEND_CACHED_PREFIX": "0",
}
