"""Makes vLLM take the best token with torch, and skip the sampler's warm-up. forks.py imports this module.

With a real tokenizer's vocabulary, the sampler's kernels take minutes in Triton's interpreter.
"""

from vllm.v1.worker import gpu_worker
from vllm.v1.worker.gpu.sample import sampler

gpu_worker.warmup_kernels = lambda *_, **__: None
sampler.gumbel_sample = lambda logits, *_, **__: logits.argmax(-1)
