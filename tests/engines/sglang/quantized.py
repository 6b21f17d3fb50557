"""A small Llama with fp8 weights and scales for its cache, and a launcher that serves it on the simulated GPU.

That GPU has no kernels for fp8 weights, so torch multiplies them. Loading and attention stay SGLang's own.
"""

from __future__ import annotations

import json
import runpy
from pathlib import Path
from typing import Any

import torch
from safetensors.torch import load_file, save_file

from .. import tiny

_EIGHT = {"num_bits": 8, "type": "float", "symmetric": True, "dynamic": False}
_LINEAR = {
    "targets": ["Linear"],
    "weights": _EIGHT | {"strategy": "channel"},
    "input_activations": _EIGHT | {"strategy": "token", "dynamic": True},
}
_METHOD = {
    "quant_method": "compressed-tensors", "format": "float-quantized", "ignore": ["lm_head"],
    "kv_cache_scheme": _EIGHT | {"strategy": "tensor"}, "config_groups": {"group_0": _LINEAR},
}  # fmt: skip
_WEIGHT_SCALE = 0.125
_CACHE_SCALES = {"k": 0.125, "v": 0.25}


def make(folder: Path) -> Path:
    """Writes the model."""
    tiny.Tiny("llama", folder)
    tensors = load_file(folder / "model.safetensors")
    for name in [name for name in tensors if name.endswith("_proj.weight")]:
        tensors[f"{name}_scale"] = torch.full((len(tensors[name]), 1), _WEIGHT_SCALE)
        tensors[name] = (tensors[name] / _WEIGHT_SCALE).to(torch.float8_e4m3fn)
    for layer in range(tiny.COMMON["num_hidden_layers"]):
        tensors |= {f"model.layers.{layer}.self_attn.{kind}_scale": torch.tensor([scale]) for kind, scale in _CACHE_SCALES.items()}
    save_file({name: tensor.clone() for name, tensor in tensors.items()}, folder / "model.safetensors", {"format": "pt"})
    config = folder / "config.json"
    config.write_text(json.dumps(json.loads(config.read_text()) | {"quantization_config": _METHOD}))
    return folder


def _multiply_by_torch() -> None:
    from sglang.srt.layers.quantization import w8a8_fp8
    from sglang.srt.layers.quantization.compressed_tensors import compressed_tensors, schemes

    def multiply(_: Any, layer: Any, rows: Any, bias: Any = None) -> Any:
        return rows @ (layer.weight.float() * layer.weight_scale.reshape(1, -1))

    w8a8_fp8.W8A8Fp8LinearMethod.apply = schemes.CompressedTensorsW8A8Fp8.apply_weights = multiply
    compressed_tensors.CompressedTensorsConfig._check_scheme_supported = lambda *_, **__: True
    for config in w8a8_fp8.W8A8Fp8Config, compressed_tensors.CompressedTensorsConfig:
        config.get_min_capability = classmethod(lambda _: 80)
        config.get_supported_act_dtypes = classmethod(lambda _: [torch.float32])


if __name__ in ("__main__", "__mp_main__"):  # the second is the scheduler's process
    _multiply_by_torch()
if __name__ == "__main__":
    runpy.run_module("sglang.launch_server", run_name="__main__")
